"""The reactor's rules: turns, ticks, order, the log, and the end of connections."""

import errno
import gc

import pytest

from meridian_resp.config.choices import AppendFsync
from meridian_resp.server.io import READABLE
from meridian_resp.session.session import SMALL_READ_BYTES
from tests.harness.failing_files import FailWhile
from tests.harness.memory_io import MemoryClient
from tests.harness.simulated_server import SimulatedServer, line, request

PING = line("PING")
PONG = b"+PONG\r\n"
GARBAGE = b"*1\r\n$abc\r\n"
PROTOCOL_ERROR = b"-ERR Protocol error: invalid bulk length\r\n"


def numbered(count: int) -> tuple[bytes, bytes]:
    """`count` ECHO commands and their replies."""
    commands = b"".join([request("ECHO", number) for number in range(count)])
    replies = b"".join([b"$%d\r\n%d\r\n" % (len(str(n)), n) for n in range(count)])
    return commands, replies


def log_failure(server: SimulatedServer) -> FailWhile:
    """Make every append to the log fail from now on."""
    fault = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
    server.files.on_call = fault
    return fault


# --- turns and ticks ---


def test_a_turn_is_limited_to_its_number_of_commands() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    commands, replies = numbered(1200)
    client.send(commands)
    server.tick()
    session = server.session(client)
    assert session.command_count == 500
    assert not server.io.interest(client) & READABLE
    server.tick()
    assert session.command_count == 1000
    server.step()
    assert session.command_count == 1200
    assert server.io.interest(client) & READABLE
    assert client.take() == replies


@pytest.mark.parametrize("command", ["MSET", "MGET"])
def test_the_cache_leaves_the_young_generations_while_it_is_small(command: str) -> None:
    """The collector visits each entry of a young dictionary, but strings do not make it run."""
    server = SimulatedServer().open()
    client, database = server.connect(), server.node.keyspace.databases[0]
    parts = [range(start, start + 500) for start in range(0, 12_000, 500)]
    writes = [request("MSET", *[word for key in part for word in (key, 1)]) for part in parts]
    reads = [request("MGET", *part) for part in parts]
    if command == "MGET":
        server.ask(client, *writes)
    gc.collect(1)
    gc.disable()
    try:
        # As after evictions, which replace the dictionaries.
        database.cold, database.hot = database.hot, [{} for _ in database.hot]
        for one in reads if command == "MGET" else writes:
            server.ask(client, one)
        young = {id(one) for generation in (0, 1) for one in gc.get_objects(generation)}
    finally:
        gc.enable()
    assert sum(map(len, database.hot)) == 12_000
    assert sum([len(shard) for shard in database.hot if id(shard) in young]) == 0


def test_a_turn_reads_at_most_its_number_of_bytes() -> None:
    server = SimulatedServer(turn_bytes_max=4096).open()
    client = server.connect()
    client.send(PING * 2000)
    server.tick()
    assert client.connection.reads == [SMALL_READ_BYTES, 4096 - SMALL_READ_BYTES]
    server.step()
    assert set(client.connection.reads[2:-1]) == {4096}
    assert client.take() == PONG * 2000


def test_left_over_commands_run_before_new_ones_and_beside_other_clients() -> None:
    server = SimulatedServer(turn_commands_max=10).open()
    hog, other = server.connect(), server.connect()
    hog.send(PING * 100)
    for _ in range(9):
        other.send(PING)
        server.tick()
        assert other.take() == PONG
        assert server.session(hog).backlog
    server.step()
    assert hog.take() == PONG * 100


def test_a_tick_is_limited_in_time_and_all_clients_are_served() -> None:
    server = SimulatedServer(tick_time_max_us=1000).open()
    clients = [server.connect() for _ in range(4)]
    server.io.reading_s = 0.0006
    for client in clients:
        client.send(PING * 50)
    served: list[int] = []
    for _ in range(4):
        for client in clients:
            client.send(PING)
        server.tick()
        served += [index for index, client in enumerate(clients) if client.take()]
    assert set(served) == {0, 1, 2, 3}
    server.step()


def test_leftovers_are_reported_again() -> None:
    """Bytes beyond one read need no new arrival to be read: readiness is level-triggered."""
    server = SimulatedServer(turn_bytes_max=1024).open()
    client = server.connect()
    client.send(request("SET", "k", b"v" * 10_000))
    ticks = server.step()
    assert ticks == 10
    assert client.take() == b"+OK\r\n"


@pytest.mark.parametrize("size", [1, 2, 3, 7, 100])
def test_commands_in_pieces(size: int) -> None:
    """However a stream is cut, the replies are the same."""
    server = SimulatedServer().open()
    client = server.connect()
    stream = line("SET a 1") + line("INCR a") + b"GET a\r\n" + line("MGET a b") + PING
    received = b""
    for start in range(0, len(stream), size):
        client.send(stream[start : start + size])
        server.step()
        received += client.take()
    assert received == b"+OK\r\n:2\r\n$1\r\n2\r\n*2\r\n$1\r\n2\r\n$-1\r\n" + PONG


def test_one_send_per_client_and_tick() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    client.send(PING * 100)
    server.tick()
    assert client.connection.sends == 1
    assert client.take() == PONG * 100


def test_the_log_is_written_once_a_tick() -> None:
    server = SimulatedServer().open()
    clients = [server.connect() for _ in range(3)]
    appends: list[str] = []
    server.files.on_call = lambda number, operation, name: appends.append(operation)
    for index, client in enumerate(clients):
        client.send(line(f"SET a{index} 1") + line(f"SET b{index} 1"))
    server.tick()
    assert [client.take() for client in clients] == [b"+OK\r\n+OK\r\n"] * 3
    assert len(appends) == 1


# --- order around long commands ---


def test_slices_keep_order_and_let_others_run() -> None:
    server = SimulatedServer().open()
    slow, other = server.connect(buffer_bytes=1 << 20), server.connect()
    for start in range(0, 20_000, 500):
        pairs = b"".join([request("SET", f"key:{n}", "v") for n in range(start, start + 500)])
        server.ask(slow, pairs)
    slow.send(line("ECHO first") + line("KEYS key:1*") + line("ECHO last"))
    server.tick()
    assert slow.take() == b"$5\r\nfirst\r\n"
    assert server.session(slow).is_busy
    ticks = 0
    while server.session(slow).is_busy:
        assert slow.take() == b""
        assert server.io.interest(slow) & READABLE == 0
        other.send(line("SET other 1"))
        server.tick()
        assert other.take() == b"+OK\r\n"
        ticks += 1
    server.step()
    reply = slow.take()
    assert ticks > 2
    assert reply.startswith(b"*11111\r\n")
    assert reply.endswith(b"$4\r\nlast\r\n")


def test_disconnect_in_the_middle_of_slices() -> None:
    server = SimulatedServer().open()
    slow, other = server.connect(), server.connect()
    server.ask(slow, b"".join([request("SET", f"key:{n}", "v") for n in range(5000)]))
    slow.send(line("KEYS *"))
    server.tick()
    assert server.node.long_commands.slices
    slow.reset()
    server.step()
    assert slow.is_closed
    assert not server.node.long_commands.slices
    assert server.ask(other, "PING") == PONG


def test_a_descriptor_is_reused_only_after_the_tick() -> None:
    server = SimulatedServer().open()
    first = server.connect()
    second = server.connect()
    first.end()
    second.end()
    newcomer = server.io.connect()
    server.tick()
    assert first.is_closed and second.is_closed
    assert newcomer.connection.number not in (-1, first.connection.number)
    later = server.connect()
    assert later.connection.number == first.connection.number
    assert server.ask(later, "PING") == server.ask(newcomer, "PING") == PONG


# --- protocol errors ---


def test_a_protocol_error_answers_what_came_before_it() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    assert server.ask(client, "SET a 1", GARBAGE, "SET a 2") == b"+OK\r\n" + PROTOCOL_ERROR
    assert client.is_closed
    assert server.ask(server.connect(), "GET a") == b"$1\r\n1\r\n"


def test_a_protocol_error_waits_for_all_turns_before_it() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    commands, replies = numbered(1700)
    assert server.ask(client, commands + GARBAGE) == replies + PROTOCOL_ERROR
    assert client.is_closed


def test_a_protocol_error_waits_for_a_long_command() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, "SET a 1")
    expected = b"*1\r\n$1\r\na\r\n" + PONG + PROTOCOL_ERROR
    assert server.ask(client, "KEYS *", "PING", GARBAGE) == expected
    assert client.is_closed


def test_no_error_after_quit() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    assert server.ask(client, "PING", "QUIT", "PING", GARBAGE) == PONG + b"+OK\r\n"
    assert client.is_closed


def test_query_buffer_limit() -> None:
    """A client whose unfinished command exceeds the limit is closed."""
    server = SimulatedServer(client_query_buffer_limit_bytes=1 << 20).open()
    client = server.connect()
    client.send(b"*2\r\n$4\r\nECHO\r\n$3000000\r\n" + b"x" * 1_500_000)
    server.step()
    assert client.is_closed


# --- authentication ---


def test_limits_before_authentication_end_with_it() -> None:
    big = request("SET", "k", b"v" * 40_000)
    server = SimulatedServer(requirepass=b"secret").open()
    client = server.connect()
    assert server.ask(client, "AUTH secret", big, "STRLEN k") == b"+OK\r\n+OK\r\n:40000\r\n"


def test_limits_before_authentication_hold() -> None:
    """The same command without AUTH, or after a wrong one, is refused by its length."""
    big = request("SET", "k", b"v" * 40_000)
    server = SimulatedServer(requirepass=b"secret").open()
    refused = b"-ERR Protocol error: unauthenticated bulk length\r\n"
    client = server.connect()
    assert server.ask(client, big) == refused
    assert client.is_closed
    client = server.connect()
    reply = server.ask(client, "AUTH wrong", big)
    assert reply.startswith(b"-WRONGPASS")
    assert reply.endswith(refused)
    assert client.is_closed


def test_stalled_input_goes_on_after_a_long_command() -> None:
    big = request("SET", "k", b"v" * 20_000)
    server = SimulatedServer(requirepass=b"secret").open()
    client = server.connect()
    reply = server.ask(client, "AUTH secret", "KEYS *", big, "STRLEN k")
    assert reply == b"+OK\r\n*0\r\n+OK\r\n:20000\r\n"


# --- the log fails ---


def test_a_failed_append_undoes_the_tick() -> None:
    server = SimulatedServer().open()
    writer, reader = server.connect(), server.connect()
    assert server.ask(writer, "SET a old") == b"+OK\r\n"
    fault = log_failure(server)
    writer.send(line("SET a new") + line("GET a") + line("SET b 1"))
    reader.send(line("GET a"))
    server.tick()
    replies = writer.take().split(b"\r\n")
    assert [reply[:8] for reply in replies] == [b"-UNKNOWN"] * 3 + [b""]
    assert reader.take().startswith(b"-UNKNOWN")
    assert server.ask(reader, "GET a", "EXISTS b", "DBSIZE") == b"$3\r\nold\r\n:0\r\n:1\r\n"
    fault.active = False


def test_a_log_failure_ends_an_open_transaction() -> None:
    server = SimulatedServer().open()
    writer, other = server.connect(), server.connect()
    log_failure(server)
    writer.send(line("SET a 1"))
    other.send(line("MULTI"))
    server.tick()
    assert other.take().startswith(b"-UNKNOWN")
    assert other.is_closed
    assert not writer.is_closed


@pytest.mark.parametrize(
    "commands", ["SELECT 1", "MULTI;SELECT 1;EXEC", "HELLO 3", "RESET", "CONSISTENCY ONE"]
)
def test_a_log_failure_closes_a_connection_that_has_just_changed(commands: str) -> None:
    """After an error for SELECT, the client would take database 1 for database 0."""
    server = SimulatedServer().open()
    writer, changed = server.connect(), server.connect()
    server.ask(writer, *commands.split(";"))
    log_failure(server)
    writer.send(line("SET a 1"))
    changed.send(b"".join(map(line, commands.split(";"))))
    server.tick()
    assert changed.take().startswith(b"-UNKNOWN")
    assert changed.is_closed
    assert not writer.is_closed


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize(
    ("change", "question"),
    [
        ("CONFIG SET timeout 777", "CONFIG GET timeout"),
        ("ACL SETUSER 777", "ACL USERS"),
        ("REPLICAOF db1 777", "ROLE"),
    ],
)
def test_a_change_that_is_not_undone_keeps_its_reply(
    change: str, question: str, is_queued: bool
) -> None:
    server = SimulatedServer().open()
    client, commands = server.connect(), ["SET a 1", change]
    if is_queued:
        server.ask(client, "MULTI", *commands)
    log_failure(server)
    replies = server.ask(client, *(["EXEC"] if is_queued else commands))
    assert [reply[:8] for reply in replies.splitlines()] == [
        *[b"*2"] * is_queued,
        b"-UNKNOWN",
        b"+OK",
    ]
    assert b"777" in server.ask(client, question)
    assert server.ask(client, "EXISTS a") == b":0\r\n"


@pytest.mark.parametrize("command", ["SUBSCRIBE new", "UNSUBSCRIBE old"])
@pytest.mark.parametrize("is_queued", [False, True])
def test_a_log_failure_closes_a_subscriber_only_if_its_confirmation_is_lost(
    command: str, is_queued: bool
) -> None:
    """In a transaction, the confirmation is a part of the reply to EXEC."""
    server = SimulatedServer().open()
    writer, subscriber = server.connect(), server.connect()
    server.ask(subscriber, "HELLO 3", "SUBSCRIBE old", *(["MULTI", command] * is_queued))
    log_failure(server)
    writer.send(line("SET a 1"))
    subscriber.send(line("EXEC" if is_queued else command))
    server.tick()
    assert subscriber.take().startswith(b"-UNKNOWN" if is_queued else b">3")
    assert subscriber.is_closed is is_queued


def test_nothing_of_a_failed_exec_is_left() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    assert server.ask(client, "MULTI", "SET a 1", "SET b 2") == b"+OK\r\n+QUEUED\r\n+QUEUED\r\n"
    log_failure(server)
    assert server.ask(client, "EXEC").startswith(b"-UNKNOWN")
    assert server.ask(client, "EXISTS a b") == b":0\r\n"


# --- fsync ---


def always() -> SimulatedServer:
    """A server whose replies wait for the log to be on disk."""
    return SimulatedServer(appendfsync=AppendFsync.ALWAYS).open()


def test_replies_wait_for_the_log() -> None:
    server = always()
    writer, reader = server.connect(), server.connect()
    writer.send(line("SET a 1"))
    reader.send(line("GET a"))
    server.step()
    assert writer.take() == reader.take() == b""
    server.sync()
    assert writer.take() == b"+OK\r\n"
    assert reader.take() == b"$1\r\n1\r\n"
    assert server.ask(reader, "GET a") == b"$1\r\n1\r\n"


def test_one_sync_covers_several_ticks_in_order() -> None:
    server = always()
    client = server.connect()
    for number in range(5):
        client.send(request("INCR", "n") + request("ECHO", number))
        server.tick()
    assert client.take() == b""
    server.sync()
    expected = b"".join([b":%d\r\n$1\r\n%d\r\n" % (n + 1, n) for n in range(5)])
    assert client.take() == expected
    assert server.engine.statistics().syncs == 1


def test_quit_behind_a_write_that_waits() -> None:
    server = always()
    client = server.connect()
    client.send(line("SET a 1") + line("QUIT"))
    server.step()
    assert not client.is_closed
    server.sync()
    assert client.take() == b"+OK\r\n+OK\r\n"
    assert client.is_closed


def test_quit_in_a_tick_in_which_others_write() -> None:
    server = always()
    writer, leaver = server.connect(), server.connect()
    writer.send(line("SET a 1"))
    leaver.send(line("QUIT"))
    server.step()
    server.sync()
    assert leaver.take() == b"+OK\r\n"
    assert leaver.is_closed


def test_end_of_stream_behind_a_write_that_waits() -> None:
    server = always()
    client = server.connect()
    client.send(line("SET a 1"))
    client.end()
    server.step()
    assert not client.is_closed
    server.sync()
    assert client.take() == b"+OK\r\n"
    assert client.is_closed


def test_a_client_that_vanishes_while_its_replies_wait() -> None:
    server = always()
    client = server.connect()
    client.send(line("SET a 1"))
    server.step()
    client.reset()
    server.step()
    assert client.is_closed
    server.sync()
    assert server.ask(server.connect(), "GET a") == b"$1\r\n1\r\n"


# --- connections ---


def test_end_of_stream_closes() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    client.end()
    server.step()
    assert client.is_closed
    assert not list(server.node.registry.all())


@pytest.mark.parametrize("act", [MemoryClient.end, MemoryClient.reset])
def test_vanishing_with_left_over_commands(act: object) -> None:
    server = SimulatedServer(turn_commands_max=10).open()
    client, other = server.connect(), server.connect()
    client.send(line("INCR n") * 200)
    server.tick()
    assert callable(act)
    act(client)
    server.step()
    assert client.is_closed
    assert server.ask(other, "PING") == PONG


def test_no_more_connections_when_stopping() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    client.send(PING)
    server.step()
    server.node.listeners.remove_all()
    server.reactor.close_all()
    assert server.io.listener.is_closed
    assert client.is_closed
    assert client.take() == PONG
