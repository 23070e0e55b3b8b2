"""Sending: parts, slow readers, limits, and when reading stops."""

import errno
from collections.abc import Callable
from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meridian_resp.config.redis_values import BufferLimit, BufferLimits
from meridian_resp.protocol.replies import Parts
from meridian_resp.server.io import READABLE, WRITABLE
from meridian_resp.server.output import UNSENT_BYTES_MAX
from tests.harness.failing_files import FailWhile
from tests.harness.memory_io import MemoryClient
from tests.harness.simulated_server import LiveClient, SimulatedServer, line, request, serving

BIG = 100_000


def with_big_value(**options: Any) -> tuple[SimulatedServer, MemoryClient]:
    """A server that holds a value of 100,000 bytes, and a client that reads nothing yet."""
    server = SimulatedServer(**options).open()
    server.ask(server.connect(), request("SET", "big", b"v" * BIG))
    return server, server.connect()


def drain(server: SimulatedServer, client: MemoryClient) -> bytes:
    """Read until nothing more comes."""
    received = b""
    while data := client.take():
        received += data
        server.step()
    return received


def test_what_the_kernel_does_not_take_follows_in_order() -> None:
    server, client = with_big_value()
    client.send(line("GET big") + line("PING"))
    server.step()
    session = server.session(client)
    assert session.replies.size > 0
    assert server.io.interest(client) & WRITABLE
    client.send(line("ECHO later"))
    server.step()
    assert drain(server, client) == (b"$%d\r\n%b\r\n+PONG\r\n$5\r\nlater\r\n" % (BIG, b"v" * BIG))
    assert session.replies.size == 0
    assert server.io.interest(client) == READABLE


def test_commands_stop_at_unsent_output_and_resume() -> None:
    server, client = with_big_value()
    client.send(line("GET big") * 50)
    server.step()
    session = server.session(client)
    stopped_at = session.command_count
    assert stopped_at < 25
    assert session.replies.size < UNSENT_BYTES_MAX + 11 * BIG
    client.send(line("PING"))
    server.step()
    assert session.command_count == stopped_at
    received = drain(server, client)
    assert received == b"$%d\r\n%b\r\n" % (BIG, b"v" * BIG) * 50 + b"+PONG\r\n"
    assert session.command_count == 51
    assert server.io.interest(client) == READABLE


def send_echoes(client: MemoryClient, count: int) -> bytes:
    """Sends requests of 10 KB; returns the expected replies."""
    texts = [b"%05d" % number * 2000 for number in range(count)]
    client.send(b"".join([request("ECHO", text) for text in texts]))
    return b"".join([b"$10000\r\n%b\r\n" % text for text in texts])


def test_a_client_may_send_a_long_pipeline_before_it_reads() -> None:
    server, client = with_big_value()
    for _ in range(2):
        expected = send_echoes(client, 400)
        server.step()
        assert len(client.connection.waiting) == 0
        assert server.session(client).replies.size < UNSENT_BYTES_MAX + BIG
        assert drain(server, client) == expected
        assert server.io.interest(client) == READABLE


def test_reading_ahead_stops_at_the_limit_of_the_query_buffer() -> None:
    server, client = with_big_value(client_query_buffer_limit_bytes=1 << 20)
    for _ in range(2):
        expected = send_echoes(client, 400)
        server.step()
        assert 1_500_000 < len(client.connection.waiting) < 2_000_000
        assert server.io.interest(client) == WRITABLE
        assert drain(server, client) == expected


def test_input_that_was_read_ahead_runs_before_the_end_of_the_stream() -> None:
    server, client = with_big_value()
    send_echoes(client, 400)
    client.send(line("SET last 1"))
    client.end()
    server.step()
    assert server.io.interest(client) == WRITABLE
    drain(server, client)
    assert client.is_closed
    assert server.ask(server.connect(), "EXISTS last") == b":1\r\n"


@pytest.mark.parametrize("count", [150, 400])
@pytest.mark.parametrize("end", [b"", b"*3\r\n$3\r\nSET", line("BLPOP list 0") + line("INCR n")])
def test_input_that_was_read_ahead_runs_after_a_reset(count: int, end: bytes) -> None:
    """A client that closes its socket without reading the replies causes a reset."""
    server, client = with_big_value()
    client.send((request("ECHO", b"v" * 10_000) + line("INCR n")) * count + end)
    server.step()
    assert server.session(client).unparsed
    client.reset()
    server.step()
    assert client.is_closed
    replies = server.ask(server.connect(), "GET n", "RPUSH list a", "LLEN list")
    assert replies == b"$3\r\n%d\r\n:1\r\n:1\r\n" % count


def test_damaged_input_closes_a_connection_that_is_read_ahead(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The socket still works, so TLS could finish sending a reply that was dropped."""
    server, client = with_big_value()
    send_echoes(client, 400)
    server.step()
    sends = client.connection.sends

    def fail(size: int) -> bytes:
        raise OSError(errno.EPROTO, "TLS: bad record mac")

    monkeypatch.setattr(client.connection, "recv", fail)
    client.send(b"damaged")
    server.step()
    assert client.is_closed
    assert client.connection.sends == sends


def test_reading_ahead_begins_after_a_blocking_command() -> None:
    server, client = with_big_value()
    client.send(line("BLMPOP 0 1 list LEFT COUNT 20"))
    expected = send_echoes(client, 100)
    server.step()
    server.ask(server.connect(), request("RPUSH", "list", *[b"v" * BIG] * 20))
    assert len(client.connection.waiting) == 0
    assert drain(server, client).endswith(expected)


def test_a_blocked_client_with_a_long_pipeline_pops_nothing_after_it_has_left() -> None:
    """The end of its input cannot arrive before the commands behind the pop are read."""
    server, client = with_big_value()
    client.send(line("BLPOP list 0"))
    send_echoes(client, 100)
    client.end()
    server.step()
    assert server.ask(server.connect(), "RPUSH list job", "LLEN list") == b":1\r\n:1\r\n"
    assert client.is_closed


@pytest.mark.parametrize("leave", [MemoryClient.reset, MemoryClient.end])
def test_a_second_pop_ends_with_its_client_although_a_long_command_was_read_ahead(
    leave: Callable[[MemoryClient], None],
) -> None:
    server, client = with_big_value()
    other = server.connect()
    client.send(line("BLPOP first 0") + line("BLPOP list 0") + request("ECHO", b"v" * 10_000_000))
    server.step()
    other.send(line("RPUSH first job"))
    for _ in range(3):
        server.tick()
    assert client.take() == request("first", "job")
    leave(client)
    server.tick()
    assert server.ask(other, "RPUSH list job", "LLEN list") == b":1\r\n" * 3


def test_a_second_pop_ends_with_a_client_whose_socket_is_full() -> None:
    """No reply can be sent, so only the end of the input wakes the server."""
    server, client = with_big_value()
    other = server.connect()
    client.send(line("GET big") + line("BLPOP first 0") + line("PING"))
    server.step()
    client.send(line("BLPOP list 0") + request("ECHO", b"v" * 1_000_000))
    server.step()
    server.ask(other, "RPUSH first job")
    client.end()
    for _ in range(5):
        server.tick()
    other.send(line("RPUSH list job") + line("LLEN list"))
    server.tick()
    assert other.take() == b":1\r\n:1\r\n"


def test_a_paused_pop_ends_with_a_client_that_resets_with_unsent_replies() -> None:
    server, client = with_big_value()
    other = server.connect()
    server.ask(other, "RPUSH list job", "CLIENT PAUSE 10000 WRITE")
    client.send(line("GET big") + line("BLPOP list 0"))
    server.step()
    client.reset()
    server.step()
    server.ask(other, "CLIENT UNPAUSE")
    assert server.ask(other, "LLEN list") == b":1\r\n"


def test_the_input_of_a_blocked_client_is_buffered_up_to_the_limit() -> None:
    server, client = with_big_value(client_query_buffer_limit_bytes=1 << 20)
    client.send(line("BLPOP list 0"))
    expected = send_echoes(client, 400)
    server.step()
    assert 2_500_000 < len(client.connection.waiting) < 3_000_000
    assert not server.io.interest(client) & READABLE
    server.ask(server.connect(), "RPUSH list job")
    assert drain(server, client) == request("list", "job") + expected
    assert server.io.interest(client) == READABLE


def test_nothing_is_read_ahead_before_authentication() -> None:
    server, client = with_big_value(requirepass=b"p")
    client.send(b"HELLO\r\n" * 50_000)
    server.step()
    assert client.connection.waiting


def with_many_keys(**options: Any) -> SimulatedServer:
    """A server with more keys than one piece of KEYS' reply holds."""
    server = SimulatedServer(**options).open()
    client = server.connect()
    client.send(line("AUTH p") if "requirepass" in options else b"")
    for first in range(0, 5000, 500):
        client.send(b"".join(line(f"SET key:{n:05} v") for n in range(first, first + 500)))
        server.step()
    return server


def test_a_long_reply_is_queued_in_pieces_without_copying() -> None:
    server = with_many_keys()
    client = server.connect()
    client.send(line("KEYS *") + line("PING"))
    session = server.session(client)
    server.step()
    assert max(map(len, session.replies.waiting)) < 40_000
    received = drain(server, client)
    assert received.startswith(b"*5000\r\n$9\r\nkey:")
    assert received.endswith(b"\r\n+PONG\r\n")
    assert received.count(b"$9\r\nkey:") == 5000
    assert not session.replies.size


def test_a_long_reply_waits_for_the_log_as_others_do() -> None:
    server = with_many_keys()
    client = server.connect()
    server.reactor.waits_for_sync = True
    client.send(line("SET one-more v") + line("KEYS *"))
    server.step()
    session = server.session(client)
    assert session.replies.size > 70_000 and client.take() == b""


def test_commands_after_a_long_reply_get_errors_when_the_tick_fails() -> None:
    server = with_many_keys(requirepass=b"p")
    client = server.connect()
    # A command above the limits for unauthenticated clients is parsed after those before it.
    client.send(
        line("AUTH p") + line("KEYS *") + request("SET", "big", b"x" * 40_000) + line("PING")
    )
    server.files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
    server.step()
    received = client.take()
    assert received.startswith(b"+OK\r\n-UNKNOWN")
    assert received.count(b"-UNKNOWN") == 3


def test_monitor_lines_survive_a_failed_tick() -> None:
    server = SimulatedServer().open()
    monitor, client = server.connect(), server.connect()
    assert server.ask(monitor, "MONITOR") == b"+OK\r\n"
    server.files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
    assert server.ask(client, "SET a 1").startswith(b"-UNKNOWN")
    assert monitor.take().endswith(b'"SET" "a" "1"\r\n')


def test_long_replies_stand_in_order_among_others() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    session = server.session(client)
    long = Parts([b"*1\r\n", b"$1\r\nk\r\n"])
    for reply in (b"+A\r\n", long, b"+B\r\n", b"+C\r\n", long, b"+D\r\n"):
        session.put(reply)
        server.node.output.mark_dirty(session)
    server.reactor.begin_tick()
    server.reactor.end_tick()
    whole = b"*1\r\n$1\r\nk\r\n"
    assert drain(server, client) == b"+A\r\n" + whole + b"+B\r\n+C\r\n" + whole + b"+D\r\n"


def test_the_gated_path_stops_too() -> None:
    server, client = with_big_value()
    server.ask(server.connect(), "MONITOR")
    client.send(line("GET big") * 100)
    server.tick()
    assert server.session(client).command_count < 15


def test_other_clients_do_not_notice_a_slow_reader() -> None:
    server, client = with_big_value()
    client.send(line("GET big") * 100)
    server.step()
    assert server.ask(server.connect(), "PING") == b"+PONG\r\n"


def limits(hard_bytes: int, soft_bytes: int, soft_seconds: int) -> BufferLimits:
    """`client-output-buffer-limit normal` with these figures."""
    limit = BufferLimit(hard_bytes, soft_bytes, soft_seconds)
    return BufferLimits(normal=limit, replica=limit, pubsub=limit)


def test_the_hard_limit_closes() -> None:
    server, client = with_big_value(client_output_buffer_limit=limits(300_000, 0, 0))
    client.send(line("GET big") * 2)
    server.step()
    assert not client.is_closed
    client.send(line("GET big") * 3)
    server.step()
    assert client.is_closed


def test_the_soft_limit_closes_after_its_time() -> None:
    server, client = with_big_value(client_output_buffer_limit=limits(0, 50_000, 10))
    output = server.node.output
    client.send(line("GET big") * 2)
    server.step()
    session = server.session(client)

    def is_gone_at(now_s: float) -> bool:
        output.close_slow(now_s)
        return session.is_gone

    assert not is_gone_at(100.0)
    assert not is_gone_at(109.0)
    drain(server, client)
    assert not is_gone_at(111.0)
    client.send(line("GET big") * 2)
    server.step()
    assert not is_gone_at(112.0)
    assert not is_gone_at(121.9)
    assert is_gone_at(122.0)
    assert "soft limit of 50000 bytes" in session.close_reason


def test_the_time_of_the_soft_limit_starts_again_when_a_client_has_caught_up() -> None:
    """Each check finds a burst, but the client reads everything in between."""
    server, client = with_big_value(client_output_buffer_limit=limits(0, 50_000, 3))
    for second in range(1, 10):
        client.send(line("GET big") * 2)
        server.step()
        server.node.output.close_slow(second)
        drain(server, client)
    assert not client.is_closed


def test_closing_for_a_limit_is_counted_and_logged_once_a_minute(
    caplog: pytest.LogCaptureFixture,
) -> None:
    server, admin = with_big_value(client_output_buffer_limit=limits(300_000, 0, 0))
    for pause_s in (1, 60, 0):
        server.connect().send(line("GET big") * 5)
        server.step()
        server.pass_s(pause_s)
    assert caplog.text.count("output above the hard limit of 300000 bytes") == 2
    assert b"client_output_buffer_limit_disconnections:3" in server.ask(admin, "INFO stats")
    reply = server.ask(admin, "CONFIG RESETSTAT", "INFO stats")
    assert b"client_output_buffer_limit_disconnections:0" in reply


def test_a_failed_write_closes() -> None:
    server, client = with_big_value()
    other = server.connect()
    client.send(line("PING"))
    server.reactor.begin_tick()
    server.node.turns.take(server.session(client), line("PING"))
    client.connection.is_reset = True
    server.reactor.end_tick()
    assert client.is_closed
    assert server.ask(other, "PING") == b"+PONG\r\n"


def test_a_failed_write_of_left_over_output_closes() -> None:
    server, client = with_big_value()
    client.send(line("GET big"))
    server.step()
    client.connection.is_reset = True
    server.node.output.send_waiting(server.session(client))
    server.step()
    assert client.is_closed


def test_closing_waits_for_the_output() -> None:
    server, client = with_big_value()
    client.send(line("GET big") + line("QUIT"))
    server.step()
    assert not client.is_closed
    assert drain(server, client).endswith(b"v\r\n+OK\r\n")
    assert client.is_closed


@pytest.mark.parametrize("size", [1 << 20, 900_001])
def test_a_value_of_a_megabyte_in_and_out(size: int) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    value = bytes(range(256)) * (size // 256) + b"x" * (size % 256)
    assert server.ask(client, request("SET", "k", value)) == b"+OK\r\n"
    client.send(line("GET k"))
    server.step()
    assert drain(server, client) == b"$%d\r\n%b\r\n" % (size, value)


def test_a_turn_sends_at_most_256_kb() -> None:
    server = SimulatedServer().open()
    session = server.session(server.connect())
    taken: list[int] = []

    class Hungry:
        """A connection that takes everything."""

        def fileno(self) -> int:
            return session.fd

        def recv(self, size: int, /) -> bytes:
            raise BlockingIOError

        def send(self, data: bytes | memoryview, /) -> int:
            taken.append(len(data))
            return len(data)

        def close(self) -> None:
            pass

    session.connection = Hungry()
    session.replies.ready.append(b"x" * 1_000_000)
    server.node.output.end_tick(session, None)
    assert taken == [1 << 18]
    assert session.replies.size == 1_000_000 - (1 << 18)
    server.node.output.send_waiting(session)
    assert taken == [1 << 18] * 2
    assert session.is_writing
    while session.replies.waiting:
        server.node.output.send_waiting(session)
    assert sum(taken) == 1_000_000
    assert not session.is_writing


def test_sent_bytes_are_counted() -> None:
    server, client = with_big_value()
    client.send(line("GET big"))
    server.step()
    received = drain(server, client)
    assert server.node.output.total_bytes == len(received) + len("+OK\r\n")


@pytest.mark.parametrize("behind", ["", "BLPOP q 0", "SET paused 1"])
def test_a_client_that_closes_its_sending_side_gets_all_of_a_popped_element(behind: str) -> None:
    server, element = SimulatedServer().open(), b"v" * 900_000
    client, other = server.connect(), server.connect()
    server.ask(other, request("RPUSH", "q", element))
    client.send(line("LPOP q"))
    server.step()
    if "paused" in behind:
        server.ask(other, "CLIENT PAUSE 10000 WRITE")
    client.send(line(behind) if behind else b"")
    server.step()
    client.end()
    server.step()
    server.ask(other, "CLIENT UNPAUSE", "RPUSH q next")
    assert drain(server, client) == b"$900000\r\n%b\r\n" % element
    assert client.is_closed
    assert server.ask(other, "LLEN q", "EXISTS paused") == b":1\r\n:0\r\n"


@pytest.mark.parametrize("pops", [1, 3])
def test_a_pop_that_is_served_in_the_tick_of_the_end_of_input_is_the_last_reply(
    pops: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = SimulatedServer().open()
    pusher, worker = server.connect(), server.connect()
    server.ask(worker, *["BLPOP q 0"] * pops)
    server.ask(pusher, "CONFIG SET busy-reply-threshold 1")
    server.io.reading_s = 0.001
    script = "for i = 1, 1e6 do end"
    pusher.send(line("RPUSH q job next") + request("EVAL", script, "0"))
    poll = server.io.poll

    def end_during_script(*arguments: int) -> list[tuple[int, int]]:
        if server.node.scripts.running is not None:
            worker.end()
        return poll(*arguments)

    monkeypatch.setattr(server.io, "poll", end_during_script)
    server.step()
    assert worker.take() == line("q job")
    assert worker.is_closed
    assert server.ask(server.connect(), "LRANGE q 0 -1") == line("next")


@pytest.mark.parametrize("command", ["MONITOR", "SUBSCRIBE news"])
def test_a_listener_gets_no_new_messages_after_the_end_of_its_input(command: str) -> None:
    server = SimulatedServer().open()
    listener, other = server.connect(), server.connect()
    server.ask(listener, command)
    server.ask(other, request("PUBLISH", "news", b"v" * BIG + b"early"))
    listener.end()
    server.step()
    server.ask(other, "PUBLISH news late")
    received = drain(server, listener)
    assert b"early" in received and b"late" not in received


@pytest.mark.parametrize("command", ["PING", "SUBSCRIBE news", "MONITOR", "BLPOP q 0", "WAIT 1 0"])
async def test_timeout_ends_a_half_closed_client_that_does_not_read(
    command: str, autojump_clock: object
) -> None:
    async with serving(timeout_s=5) as server:
        client = await half_closed_with_unsent_reply(server, command)
        assert not client.client.is_closed
        await trio.sleep(60)
        assert client.client.is_closed


@pytest.mark.parametrize("command", ["WAIT 1 3000", "WAITAOF 0 1 3000"])
async def test_the_end_of_the_input_drops_a_wait_for_replicas(
    command: str, autojump_clock: object
) -> None:
    async with serving() as server:
        client = await half_closed_with_unsent_reply(server, command)
        other = LiveClient(server.io.connect())
        assert b"blocked_clients:0\r" in await other.ask("INFO clients")
        await trio.sleep(5)
        received = b""
        while data := await client.take():
            received += data
        assert received == b"$%d\r\n%b\r\n" % (BIG, b"v" * BIG)
        assert client.client.is_closed


async def half_closed_with_unsent_reply(server: SimulatedServer, command: str) -> LiveClient:
    """Returns a client that has sent a large GET, `command` and the end of its input."""
    client = LiveClient(server.io.connect())
    await client.ask(request("SET", "big", b"v" * BIG))
    client.send("GET big", command)
    await wait_all_tasks_blocked()
    client.client.end()
    await wait_all_tasks_blocked()
    return client
