"""Dispatch: the plain and the gated path, transactions, levels, and failing handlers."""

from collections.abc import Generator
from typing import Any

import pytest

from meridian_resp.config.choices import ConsistencyLevel
from meridian_resp.keyspace.jobs import NotInMemory
from meridian_resp.keyspace.keyspace import TICK_BATCH_BYTES_MAX
from meridian_resp.protocol.replies import Reply
from meridian_resp.session.context import Context
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, Slices
from meridian_resp.session.registry import CommandSpec, Flag, Group
from storage import StorageError
from tests.harness.memory_io import MemoryClient
from tests.harness.simulated_server import SimulatedServer, line, request

PONG = b"+PONG\r\n"
QUEUED = b"+QUEUED\r\n"


def server_and_client(**options: Any) -> tuple[SimulatedServer, MemoryClient]:
    """An open server with one client."""
    server = SimulatedServer(**options).open()
    return server, server.connect()


# --- failing handlers ---


@command(
    "BREAK", arity=-1, flags=Flag.WRITE, group=Group.GENERIC, since="7.0.0",
    summary="Records an effect and fails.", complexity="O(1)",
)  # fmt: skip
def _break(context: Context, arguments: list[bytes]) -> Reply:
    context.effects.put_string(context.database, b"broken", b"1")
    raise ZeroDivisionError("a fault")


def _failing_steps() -> Generator[None, None, Reply]:
    yield
    raise ZeroDivisionError("a fault")


@command(
    "BREAKLATER", arity=1, flags=Flag.LONG, group=Group.GENERIC, since="7.0.0",
    summary="Fails in its second slice.", complexity="O(1)",
)  # fmt: skip
def _break_later(context: Context, arguments: list[bytes]) -> Outcome:
    return Slices(_failing_steps())


@command(
    "SHORTORLONG", arity=2, flags=Flag.READONLY, group=Group.GENERIC, since="7.0.0",
    summary="Takes as many slices as its argument says.", complexity="O(N)",
)  # fmt: skip
def _short_or_long(context: Context, arguments: list[bytes]) -> Outcome:
    def steps() -> Generator[None, None, Reply]:
        for _ in range(int(arguments[1])):
            yield
        return arguments[1].join((b"+", b"\r\n"))

    return Slices(steps()) if int(arguments[1]) else b"+0\r\n"


class Shelf:
    """A value on disk: `APPENDSHELF` needs it in memory, where it stays for a while."""

    def __init__(self) -> None:
        self.is_loaded = False
        self.loads = 0

    def load(self) -> Generator[None]:
        """Take two slices."""
        self.loads += 1
        yield
        yield
        self.is_loaded = True


SHELF = Shelf()


@command(
    "APPENDSHELF", arity=2, flags=Flag.WRITE, group=Group.GENERIC, since="7.0.0",
    summary="Appends to a key with the help of a value on disk.", complexity="O(1)",
)  # fmt: skip
def _append_shelf(context: Context, arguments: list[bytes]) -> Reply:
    text = (context.database.get_string(b"shelf") or b"") + arguments[1]
    context.effects.put_string(context.database, b"shelf", text)
    if not SHELF.is_loaded:
        raise NotInMemory(SHELF.load())
    return b"+%b\r\n" % text


LONG_OR_LOADING: tuple[CommandSpec, ...] = tuple(
    spec
    for handler in (_short_or_long, _append_shelf)
    for spec in handler.command_specs  # type: ignore[attr-defined] # set by the decorator
)

BREAKING: tuple[CommandSpec, ...] = tuple(
    spec
    for handler in (_break, _break_later)
    for spec in handler.command_specs  # type: ignore[attr-defined] # set by the decorator
)


@pytest.mark.parametrize(("mode", "following"), [("SKIP", "SET a 1"), ("OFF", "CLIENT REPLY ON")])
def test_the_error_of_a_load_is_muted_like_any_reply(
    mode: str, following: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def load() -> Generator[None]:
        yield
        raise StorageError("planted")

    monkeypatch.setattr(SHELF, "is_loaded", False)
    monkeypatch.setattr(SHELF, "load", load)
    server, client = server_and_client(extra=LONG_OR_LOADING)
    client.send(b"".join(map(line, [f"CLIENT REPLY {mode}", "APPENDSHELF a", following, "PING"])))
    server.step()
    assert client.take() == b"+OK\r\n" + PONG


@pytest.mark.parametrize("is_plain", [True, False])
def test_any_command_may_go_on_between_ticks(is_plain: bool) -> None:
    server, client = server_and_client(extra=LONG_OR_LOADING)
    if not is_plain:
        server.ask(server.connect(), "MONITOR")
    for commands in (("SHORTORLONG 3",), ("SHORTORLONG 0", "SHORTORLONG 2", "GET none")):
        client.send(b"".join([line(command) for command in commands]))
        server.tick()
        assert server.ask(server.connect(), "PING") == PONG
        server.step()
        expected = b"+3\r\n" if len(commands) == 1 else b"+0\r\n+2\r\n$-1\r\n"
        assert client.take() == expected
    assert server.node.runnables.by_full_name["shortorlong"].calls == 3


@pytest.mark.parametrize("is_plain", [True, False])
@pytest.mark.parametrize("count", [1, 3])
def test_a_command_runs_again_after_loading(is_plain: bool, count: int) -> None:
    SHELF.is_loaded, SHELF.loads = False, 0
    server, client = server_and_client(extra=LONG_OR_LOADING)
    if not is_plain:
        server.ask(server.connect(), "MONITOR")
    other = server.connect()
    client.send(line("APPENDSHELF a") * count + line("SET shelf x"))
    server.tick()
    other.send(line("EXISTS shelf"))
    server.tick()
    assert other.take() == b":0\r\n"
    server.step()
    replies = [b"+%b\r\n" % (b"a" * length) for length in range(1, count + 1)]
    assert client.take() == b"".join(replies) + b"+OK\r\n"
    assert SHELF.loads == 1


def test_a_transaction_loads_at_once() -> None:
    SHELF.is_loaded, SHELF.loads = False, 0
    server, client = server_and_client(extra=LONG_OR_LOADING)
    client.send(line("MULTI") + line("APPENDSHELF a") * 2 + line("EXEC"))
    server.tick()
    assert client.take() == b"+OK\r\n" + QUEUED * 2 + b"*2\r\n+a\r\n+aa\r\n"
    assert SHELF.loads == 1


@pytest.mark.parametrize("is_plain", [True, False])
def test_a_fault_in_a_handler_is_an_error_reply(is_plain: bool) -> None:
    server, client = server_and_client(extra=BREAKING)
    if not is_plain:
        server.ask(server.connect(), "MONITOR")
    reply = server.ask(client, "SET a 1", "BREAK", "SET b 2", "EXISTS a b broken")
    fault = b"-ERR internal error (ZeroDivisionError), the command changed nothing\r\n"
    assert reply == b"+OK\r\n" + fault + b"+OK\r\n:2\r\n"


def test_a_fault_in_a_transaction_spoils_only_its_command(
    caplog: pytest.LogCaptureFixture,
) -> None:
    server, client = server_and_client(extra=BREAKING)
    reply = server.ask(client, "MULTI", "SET a 1", "BREAK", "SET b 2", "EXEC", "EXISTS a b broken")
    assert reply.endswith(
        b"*3\r\n+OK\r\n-ERR internal error (ZeroDivisionError), the command changed nothing\r\n"
        b"+OK\r\n:2\r\n"
    )
    assert "Internal error in break" in caplog.text


def test_a_fault_in_a_slice_is_an_error_reply(caplog: pytest.LogCaptureFixture) -> None:
    server, client = server_and_client(extra=BREAKING)
    reply = server.ask(client, "BREAKLATER", "PING")
    assert reply == b"-ERR internal error (ZeroDivisionError)\r\n" + PONG
    assert "in a long command" in caplog.text


def test_errors_are_counted_by_code() -> None:
    server, client = server_and_client()
    server.ask(client, "SET a x", "INCR a", "NOSUCH", "GET", "EXEC")
    assert server.node.accounting.errors_by_code == {"ERR": 4}
    increase = server.node.runnables.by_full_name["incr"]
    assert (increase.calls, increase.errors, increase.rejected) == (1, 1, 0)
    assert server.node.runnables.by_full_name["get"].rejected == 1


# --- checks before execution ---


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        ("NOSUCH a b", b"-ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' \r\n"),
        ("get", b"-ERR wrong number of arguments for 'get' command\r\n"),
        ("CLIENT NOSUCH", b"-ERR unknown subcommand 'NOSUCH'. Try CLIENT HELP.\r\n"),
        ("config get", b"-ERR wrong number of arguments for 'config|get' command\r\n"),
        ("gEt a", b"$-1\r\n"),
    ],
)
def test_refusals_before_execution(sent: str, expected: bytes) -> None:
    server, client = server_and_client()
    assert server.ask(client, sent) == expected


def test_unauthenticated_clients_may_only_authenticate() -> None:
    server, client = server_and_client(requirepass=b"secret")
    no_auth = b"-NOAUTH Authentication required.\r\n"
    expected = no_auth * 2 + b"+OK\r\n$-1\r\n"
    assert server.ask(client, "GET a", "MULTI", "AUTH secret", "GET a") == expected
    other = server.connect()
    assert server.ask(other, "QUIT") == b"+OK\r\n"
    assert other.is_closed


def test_refused_writes() -> None:
    """While writes are refused: MISCONF for them, service for reads, and EXEC changes nothing."""
    server, client = server_and_client()
    server.ask(client, "SET a 1", "MULTI", "SET a 2")
    server.node.engine.store.refusal = "No space left on device"
    reply = server.ask(client, "EXEC")
    assert reply.startswith(b"-EXECABORT") and b"MISCONF" in reply
    other = server.connect()
    reply = server.ask(other, "SET a 3", "GET a", "DEL a", "PING")
    assert reply.count(b"-MISCONF") == 2
    assert b"$1\r\n1\r\n" in reply and reply.endswith(PONG)
    server.node.engine.store.refusal = None
    assert server.ask(client, "SET a 4", "GET a") == b"+OK\r\n$1\r\n4\r\n"


@pytest.mark.parametrize(("flags", "start"), [("no-writes", b"*1\r\n:7"), ("", b"-EXECABORT")])
def test_a_transaction_with_a_script_while_writes_are_refused(flags: str, start: bytes) -> None:
    server, client = server_and_client()
    server.node.engine.store.refusal = "No space left on device"
    script = request("EVAL", f"#!lua flags={flags}\nreturn 7", 0)
    assert server.ask(client, "MULTI", script).endswith(b"+QUEUED\r\n")
    assert server.ask(client, "EXEC").startswith(start)


@pytest.mark.parametrize("write", ["RPUSH a", "SADD a", "HSET a field", "ZADD a 1"])
def test_no_write_goes_to_an_expired_value_when_a_refusal_begins(write: str) -> None:
    """The log still takes appends, but the expired value is no longer deleted first."""
    server, client = server_and_client()
    server.ask(client, f"{write} old", "PEXPIRE a 10")
    server.pass_s(1)
    server.node.engine.store.refusal = "no room for the next log segment"
    assert server.ask(client, f"{write} new").startswith(b"-MISCONF")
    server.node.engine.store.refusal = None
    assert server.ask(client, f"{write} new", "TTL a") == b":1\r\n:-1\r\n"


# --- transactions ---


def test_transactions_across_ticks() -> None:
    """Commands are queued one by one and run together; others run in between until EXEC."""
    server, client = server_and_client()
    other = server.connect()
    assert server.ask(client, "MULTI") == b"+OK\r\n"
    assert server.ask(client, "INCR n") == QUEUED
    assert server.ask(other, "INCR n") == b":1\r\n"
    assert server.ask(client, "INCR n") == QUEUED
    assert server.ask(client, "EXEC") == b"*2\r\n:2\r\n:3\r\n"
    assert server.ask(client, "GET n") == b"$1\r\n3\r\n"


def test_a_transaction_is_one_batch() -> None:
    server, client = server_and_client()
    server.ask(client, "SET a 1", "MULTI", "SET b 2", "KEYS a", "DEL a")
    appends: list[str] = []
    server.files.on_call = lambda number, operation, name: appends.append(operation)
    assert server.ask(client, "EXEC") == b"*3\r\n+OK\r\n*1\r\n$1\r\na\r\n:1\r\n"
    assert len(appends) == 1


def test_an_error_while_queueing_aborts() -> None:
    server, client = server_and_client()
    reply = server.ask(client, "MULTI", "SET a 1", "GET", "EXEC", "GET a")
    assert b"-EXECABORT Transaction discarded because of previous errors.\r\n$-1\r\n" in reply


def test_commands_that_wait_are_refused_in_transactions() -> None:
    server, client = server_and_client()
    reply = server.ask(client, "MULTI", "SAVE", "EXEC").split(b"\r\n")
    assert reply[1].startswith(b"-ERR")
    assert reply[2].startswith(b"-EXECABORT")


def test_a_watched_key_changed_by_another_client() -> None:
    server, client = server_and_client()
    other = server.connect()
    server.ask(client, "WATCH a", "MULTI", "SET b 1")
    server.ask(other, "SET a 1")
    assert server.ask(client, "EXEC", "EXISTS b") == b"*-1\r\n:0\r\n"
    server.ask(client, "WATCH a", "MULTI", "SET b 1")
    assert server.ask(client, "EXEC", "EXISTS b") == b"*1\r\n+OK\r\n:1\r\n"


# --- replies that are not wanted ---


def test_client_reply_off_and_on() -> None:
    server, client = server_and_client()
    sent = ["PING", "CLIENT REPLY OFF", "SET a 1", "KEYS *", "NOSUCH", "CLIENT REPLY ON", "GET a"]
    assert server.ask(client, *sent) == PONG + b"+OK\r\n$1\r\n1\r\n"


def test_client_reply_skip() -> None:
    """SKIP silences itself and the next command only."""
    server, client = server_and_client()
    sent = ["CLIENT REPLY SKIP", "SET a 1", "GET a", "CLIENT REPLY SKIP", "KEYS *", "PING"]
    assert server.ask(client, *sent) == b"$1\r\n1\r\n" + PONG


def test_client_reply_in_a_transaction_leaves_no_incomplete_array() -> None:
    server, client = server_and_client()
    queued = b"+OK\r\n" + b"+QUEUED\r\n" * 2
    assert server.ask(client, "MULTI", "CLIENT REPLY SKIP", "INCR a", "EXEC") == queued
    assert server.ask(client, "INCR a", "INCR a") == b":3\r\n"
    assert server.ask(client, "MULTI", "CLIENT REPLY OFF", "INCR a", "EXEC") == queued
    assert server.ask(client, "CLIENT REPLY ON", "INCR a") == b"+OK\r\n:5\r\n"


def test_quit_without_replies_closes() -> None:
    """QUIT ends the connection although its reply is off."""
    server, client = server_and_client()
    assert server.ask(client, "CLIENT REPLY OFF", "QUIT", "SET a 1") == b""
    assert client.is_closed
    assert server.ask(server.connect(), "EXISTS a") == b":0\r\n"


# --- the end ---


def test_quit_in_the_middle_of_a_pipeline() -> None:
    server, client = server_and_client()
    assert server.ask(client, "SET a 1", "QUIT", "SET a 2") == b"+OK\r\n+OK\r\n"
    assert client.is_closed
    assert server.ask(server.connect(), "GET a") == b"$1\r\n1\r\n"


def test_a_client_kills_itself() -> None:
    """Its reply is still sent; what follows is not executed."""
    server, client = server_and_client()
    identifier = server.session(client).identifier
    sent = f"CLIENT KILL ID {identifier} SKIPME no"
    assert server.ask(client, sent, "SET a 1") == b":1\r\n"
    assert client.is_closed


def test_a_client_kills_others() -> None:
    """They are closed in the same tick, with left-over commands and stuck output too."""
    server, client = server_and_client()
    stuck, idle = server.connect(buffer_bytes=10), server.connect()
    server.ask(client, request("SET", "big", b"v" * 1000))
    stuck.send(line("GET big") * 3)
    server.step()
    for victim in (stuck, idle):
        identifier = server.session(victim).identifier
        assert server.ask(client, f"CLIENT KILL ID {identifier}") == b":1\r\n"
        assert victim.is_closed
    assert server.ask(client, "CLIENT LIST").count(b" addr=") == 1


def test_a_killed_client_is_not_listed_in_the_same_tick() -> None:
    server, client = server_and_client()
    victim = server.connect()
    identifier = server.session(victim).identifier
    reply = server.ask(client, f"CLIENT KILL ID {identifier}", "CLIENT LIST")
    assert reply.count(b" addr=") == 1


# --- monitor ---


def test_monitor_sees_all_paths() -> None:
    """Plain commands, queued ones when they run, and those of other databases; none twice."""
    server, client = server_and_client()
    monitor = server.connect()
    assert server.ask(monitor, "MONITOR") == b"+OK\r\n"
    server.ask(client, "SET a 1", "SELECT 3", "MULTI", "GET a", "EXEC")
    lines = monitor.take().splitlines()
    address = server.session(client).address.encode()
    shown = sorted(line.split(b"] ")[1] for line in lines)
    assert shown == [b'"EXEC"', b'"GET" "a"', b'"MULTI"', b'"SELECT" "3"', b'"SET" "a" "1"']
    assert b"[0 " + address in lines[0]
    assert b"[3 " + address in lines[-1]
    monitor.end()
    server.step()
    assert server.node.conditions.is_plain


# --- consistency ---


def test_linearizable_waits_for_the_log() -> None:
    server, client = server_and_client()
    other = server.connect()
    client.send(line("CONSISTENCY LINEARIZABLE SET a 1") + line("PING"))
    other.send(line("SET b 1"))
    server.step()
    assert client.take() == b""
    assert other.take() == b"+OK\r\n"
    server.sync()
    assert client.take() == b"+OK\r\n" + PONG
    linear = server.node.runnables.by_full_name["set"].calls_at_level
    assert linear == {"LINEARIZABLE": 1}


def test_the_level_of_a_connection_holds_until_changed() -> None:
    server, client = server_and_client()
    client.send(line("CONSISTENCY LINEARIZABLE"))
    server.step()
    server.sync()
    client.take()
    client.send(line("GET a"))
    server.step()
    assert client.take() == b""
    server.sync()
    assert client.take() == b"$-1\r\n"
    client.send(line("CONSISTENCY ONE"))
    server.step()
    server.sync()
    client.take()
    assert server.ask(client, "GET a") == b"$-1\r\n"


def test_a_command_behind_a_level_is_never_dropped_silently() -> None:
    server, client = server_and_client()
    assert server.ask(client, "CONSISTENCY ALL CONSISTENCY ONE SET a 1").startswith(b"-ERR wrong")
    for words in ("'ONE','SET','a',1", "'ONE'"):
        reply = server.ask(client, f"EVAL return(redis.call('CONSISTENCY',{words})) 0")
        assert b"not allowed from script" in reply


@pytest.mark.parametrize(
    ("words", "level"),
    [("CONSISTENCY ALL", b"ALL"), ("CONSISTENCY SET ALL", b"ALL"), ("RESET", b"QUORUM")],
)
def test_a_prefix_does_not_undo_a_change_of_the_level(words: str, level: bytes) -> None:
    server, client = server_and_client()
    server.ask(client, "CONSISTENCY ONE")
    assert server.ask(client, f"CONSISTENCY ONE {words}").startswith(b"+")
    assert level in server.ask(client, "CONSISTENCY")


def test_the_default_level_can_be_linearizable() -> None:
    server, client = server_and_client(consistency_default=ConsistencyLevel.LINEARIZABLE)
    for words in ("SET a 1", "GET a", "KEYS *"):
        client.send(line(words))
        server.step()
        assert client.take() == b""
        server.sync()
        assert client.take() != b""


# --- accounting ---


def test_calls_are_counted_on_both_paths() -> None:
    server, client = server_and_client()
    server.ask(client, "GET a", "GET a", "get a", "Get a", "CONFIG GET port")
    runnables = server.node.runnables.by_full_name
    assert runnables["get"].calls == 4
    assert runnables["config|get"].calls == 1
    assert server.node.accounting.total_calls == 5
    assert sum(runnables["get"].duration_buckets) == 4


def test_a_command_in_slices_is_timed_as_a_whole() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, "SET a b")
    server.ask(client, "CONFIG SET slowlog-log-slower-than 0")
    before = server.node.slow_log.total
    server.ask(client, "KEYS *")
    newest = server.node.slow_log.newest(1)[0]
    assert newest.arguments == (b"KEYS", b"*")
    assert server.node.slow_log.total == before + 1
    assert server.node.runnables.by_full_name["keys"].calls == 1


def test_a_slow_log_threshold_times_each_command() -> None:
    server, client = server_and_client(slowlog_log_slower_than_us=0)
    server.ask(client, "SET a 1", "GET a")
    assert server.node.slow_log.total == 2


@pytest.mark.parametrize("is_plain", [True, False])
def test_a_turn_ends_after_16_mb_of_appends(
    is_plain: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meridian_resp.types.strings.parts.PAGED_BYTES_MIN", 1 << 30)
    server = SimulatedServer().open()
    client = server.connect()
    if not is_plain:
        server.ask(server.connect(), "MONITOR")
    server.ask(client, request("SET", "log", b"x" * 300_000))
    client.send(line("APPEND log 0123456789") * 200)
    server.tick()
    session = server.session(client)
    done = TICK_BATCH_BYTES_MAX // 300_000 + 1
    assert done - 3 <= 200 - (len(session.backlog) - session.backlog_at) <= done
    server.step()
    assert client.take() == b"".join(b":%d\r\n" % (300_010 + 10 * n) for n in range(200))
    assert server.node.keyspace.state.long_bytes == 0


@pytest.mark.parametrize("commands", [["EXPIRE k%d 100"], ["MULTI", "EXPIRE k%d 100", "EXEC"]])
def test_short_commands_that_write_much_are_slowed_down_by_back_pressure(
    commands: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = SimulatedServer().open()
    client, engine = server.connect(), server.node.engine
    for number in range(20):
        server.ask(client, request("SET", f"k{number}", b"x" * 300_000))
    monkeypatch.setattr(engine, "delay_s", lambda: 0.05)
    for number in range(20):
        client.send(b"".join([line(one.replace("%d", str(number))) for one in commands]))
    counts = []
    for _ in range(20):
        server.tick()
        server.pass_s(0.06)
        counts.append(client.take().count(b":1"))
    assert max(counts) <= 4 and sum(counts) == 20


@pytest.mark.parametrize("name", ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"])
def test_a_subscription_restricts_the_rest_of_its_pipeline(name: str) -> None:
    server, client = server_and_client()
    assert b"-ERR Can't execute 'set'" in server.ask(client, f"{name} c", "SET a 1")
