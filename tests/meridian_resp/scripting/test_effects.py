"""What scripts write: one batch, in the client's database, on the node that has the keys."""

from tests.harness.crashable_files import CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import crash_at
from tests.harness.simulated_server import SimulatedServer, request


def evaluate(script: str, *keys: str, arguments: tuple[str, ...] = ()) -> bytes:
    """An EVAL as bytes."""
    return request("EVAL", script, len(keys), *keys, *arguments)


def test_a_crash_leaves_all_of_a_script_or_nothing() -> None:
    script = "redis.call('set', 'a', 1) redis.call('rpush', 'b', 1, 2) redis.call('del', 'c')"
    ticks = (b"", request("SET", "c", 1), evaluate(script))
    states = [b":0\r\n:0\r\n", b":0\r\n:1\r\n", b":2\r\n:0\r\n"]
    calls = acknowledged = 0
    while acknowledged < len(ticks):
        files = CrashableFileSystem()
        files.on_call = crash_at(calls)
        acknowledged = 0
        try:
            server = SimulatedServer(files=files).open()
            client = server.connect()
            for tick in ticks:
                server.ask(client, tick)
                acknowledged += 1
        except SimulatedCrash:
            pass
        again = SimulatedServer(files=files.process_clone()).open()
        found = again.ask(again.connect(), "EXISTS a b", "EXISTS c")
        assert found in states[max(acknowledged - 1, 0) : acknowledged + 1]
        calls += 1


def test_a_script_changes_nothing_of_its_client() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    script = "redis.call('select', 3) redis.setresp(3) return redis.call('set', 'a', 'in three')"
    assert server.ask(client, evaluate(script), "GET a") == b"+OK\r\n$-1\r\n"
    assert server.ask(client, "SELECT 3", "GET a") == b"+OK\r\n$8\r\nin three\r\n"


def test_scripts_in_transactions() -> None:
    """Their replies are in the array of EXEC, and a failure does not undo the others."""
    server = SimulatedServer().open()
    client = server.connect()
    good = evaluate("return redis.call('incr', KEYS[1])", "a")
    bad = evaluate("redis.call('incr', KEYS[1]) error('x', 0)", "a")
    reply = server.ask(client, "MULTI", good, bad, good, "EXEC")
    assert reply.partition(b"*3\r\n")[2].startswith(b":1\r\n-ERR x script: ")
    assert reply.endswith(b":3\r\n")


def test_a_script_aborts_watches_and_wakes_blocked_clients() -> None:
    server = SimulatedServer().open()
    watcher, waiting, client = server.connect(), server.connect(), server.connect()
    server.ask(watcher, "WATCH list", "MULTI", "PING")
    server.ask(waiting, "BLPOP list 0")
    script = "redis.call('rpush', KEYS[1], 1, 2) return redis.call('lpop', KEYS[1])"
    assert server.ask(client, evaluate(script, "list")) == b"$1\r\n1\r\n"
    assert waiting.take() == b"*2\r\n$4\r\nlist\r\n$1\r\n2\r\n"
    assert server.ask(watcher, "EXEC") == b"*-1\r\n"


def test_a_blocking_command_does_not_wait() -> None:
    server = SimulatedServer().open()
    script = "return redis.call('blmpop', 0, 1, 'list', 'left')"
    assert server.ask(server.connect(), evaluate(script)) == b"$-1\r\n"


def test_the_oldest_evaluated_scripts_are_forgotten() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    loaded = server.ask(client, request("SCRIPT", "LOAD", "return 'loaded'")).split(b"\r\n")[1]
    for number in range(600):
        server.ask(client, evaluate(f"return {number}"))
    digests = [
        server.ask(client, request("EVAL", "return redis.sha1hex(ARGV[1])", 0, f"return {number}"))
        .split(b"\r\n")[1]
        for number in (0, 599)
    ]  # fmt: skip
    reply = server.ask(client, request("SCRIPT", "EXISTS", loaded, *digests))
    assert reply == b"*3\r\n:1\r\n:0\r\n:1\r\n"


def test_the_most_arguments_of_a_command_in_a_script() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    script = "local t = {'rpush', 'list'} for i = 3, %d do t[i] = i end return redis.%s(unpack(t))"
    assert server.ask(client, evaluate(script % (7997, "call"))) == b":7995\r\n"
    for function in ("call", "pcall"):
        refusal = server.ask(client, evaluate(script % (7998, function)))
        assert refusal.startswith(b"-ERR A command in a script can have at most 7997 arguments")
