"""Invalidations beside undone ticks, long reads and limits. compat_tests has the rest."""

import pytest

from meridian_resp.config.choices import AppendFsync, EvictionPolicy
from tests.harness.memory_io import MemoryClient
from tests.harness.simulated_server import SimulatedServer, line, request

INVALIDATE = b">2\r\n$10\r\ninvalidate\r\n"
KEY = INVALIDATE + b"*1\r\n$1\r\nk\r\n"
EVERYTHING = INVALIDATE + b"_\r\n"


def tracking(server: SimulatedServer, options: str = "", **connection: int) -> MemoryClient:
    client = server.connect(**connection)
    assert server.ask(client, "HELLO 3", f"CLIENT TRACKING ON {options}".strip()).endswith(
        b"K\r\n"
    )
    return client


def test_an_undone_write_invalidates_nothing_and_the_key_stays_tracked() -> None:
    server = SimulatedServer(transaction_size_max_bytes=1 << 16).open()
    cache, writer = tracking(server), server.connect()
    server.ask(cache, "GET k")
    assert server.ask(writer, "EVAL redis.call('set','k',('x'):rep(5e5)) 0").startswith(b"-")
    assert server.ask(cache, "PING") == b"+PONG\r\n"
    assert server.ask(writer, "SET k 1") == b"+OK\r\n"
    assert cache.take() == KEY


def test_a_tracked_key_that_is_written_then_read_is_invalidated_once_after_the_reply() -> None:
    server = SimulatedServer().open()
    cache, writer = tracking(server), server.connect()
    server.ask(cache, "GET k")
    assert server.ask(cache, "MULTI", "SET k 1", "GET k", "EXEC").endswith(b"$1\r\n1\r\n" + KEY)
    server.ask(writer, "SET k 2")
    assert server.ask(cache, "GET k") == b"$1\r\n2\r\n"
    server.ask(writer, "SET k 3")
    assert cache.take() == KEY


def test_a_key_that_is_written_before_and_after_a_read_in_one_tick_is_invalidated() -> None:
    server = SimulatedServer().open()
    assert server.ask(tracking(server), "SET k 1", "GET k", "SET k 2").endswith(KEY)


def test_invalidations_wait_for_the_fsync() -> None:
    server = SimulatedServer(appendfsync=AppendFsync.ALWAYS).open()
    cache = tracking(server, "BCAST")
    server.ask(server.connect(), "SET k 1")
    assert cache.take() == b""
    server.sync()
    assert cache.take() == KEY


def test_a_redirected_invalidation_waits_for_the_reply_of_the_read() -> None:
    server = SimulatedServer().open()
    receiver, writer = tracking(server), server.connect()
    cache = tracking(server, f"REDIRECT {server.session(receiver).identifier}")
    server.ask(writer, "SET k 1")
    assert server.ask(cache, "CONSISTENCY LINEARIZABLE GET k") == b""
    server.ask(writer, "SET k 2")
    assert receiver.take() == b""
    server.sync()
    assert (cache.take(), receiver.take()) == (b"$1\r\n1\r\n", KEY)


@pytest.mark.parametrize("options", ["", "BCAST", "OPTIN"])
def test_a_change_during_a_long_read_is_reported_after_its_reply(options: str) -> None:
    server = SimulatedServer().open()
    writer = server.connect()
    server.ask(writer, request("RPUSH", "k", *range(100_000)))
    cache = tracking(server, options, buffer_bytes=1 << 22)
    server.ask(cache, "CLIENT CACHING YES")
    cache.send(line("LRANGE k 0 -1"))
    while not server.session(cache).is_busy:
        assert server.tick() or server.reactor.has_work
    writer.send(line("DEL k"))
    server.tick()
    assert writer.take() == b":1\r\n" and server.session(cache).is_busy
    server.step()
    assert cache.take().endswith(b"\r\n" + KEY)


def test_an_evicted_key_is_invalidated() -> None:
    server = SimulatedServer(maxmemory_policy=EvictionPolicy.ALLKEYS_LRU).open()
    cache = tracking(server, "NOLOOP")
    server.ask(cache, "SET k 1", "GET k")
    assert server.ask(cache, "CONFIG SET maxmemory 1") == b"+OK\r\n" + KEY


def test_a_client_that_does_not_read_gets_one_invalidation_of_all_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meridian_resp.session.tracking.BACKLOG_BYTES_MAX", 1000)
    server = SimulatedServer().open()
    cache, writer = tracking(server, "BCAST", buffer_bytes=500), server.connect()
    for number in range(200):
        server.ask(writer, f"SET k {number}")
    assert server.session(cache).replies.size < 1100
    received = b""
    while part := cache.take():
        received += part
        server.step()
    assert received.replace(KEY, b"") == EVERYTHING and received.endswith(EVERYTHING)


def test_clients_that_have_left_do_not_fill_the_table() -> None:
    server = SimulatedServer().open()
    lasting, table = tracking(server), server.node.tracking.table
    server.ask(lasting, "GET k")
    for _ in range(30):
        server.ask(tracking(server), "GET k", "QUIT")
    assert table.item_count <= 5
    assert server.ask(lasting, "SET k 1") == b"+OK\r\n" + KEY
    server.ask(lasting, request("MGET", *range(1000)), "RESET")
    assert not (table.item_count or table.garbage or server.node.keyspace.state.observers)
    assert server.session(lasting).is_plain


def test_prefixes_are_limited() -> None:
    server = SimulatedServer().open()
    cache = tracking(server, "BCAST" + "".join([f" PREFIX {n:03}" for n in range(256)]))
    assert b"at most 256 prefixes" in server.ask(cache, "CLIENT TRACKING ON BCAST PREFIX x")


def test_client_caching_with_a_level_applies_to_the_next_command() -> None:
    server = SimulatedServer().open()
    cache = tracking(server, "OPTIN")
    server.ask(cache, "CONSISTENCY QUORUM CLIENT CACHING YES", "CONSISTENCY QUORUM GET k")
    assert server.ask(cache, "SET k 1") == b"+OK\r\n" + KEY


def test_few_invalidations_are_kept_for_a_client_that_does_not_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each tick tries to send them."""
    monkeypatch.setattr("meridian_resp.session.tracking.BACKLOG_BYTES_MAX", 10_000)
    server = SimulatedServer().open()
    cache, writer = tracking(server, buffer_bytes=1000), server.connect()
    server.ask(writer, request("SET", "long", "x" * 20_000))
    server.ask(cache, request("MGET", *range(100)), "GET long")
    server.ask(writer, request("MSET", *[number // 2 for number in range(200)]))
    received = b""
    while part := cache.take():
        received += part
        server.step()
    assert received.endswith(b"x\r\n" + EVERYTHING)


def test_cleared_tables_are_freed_as_fast_as_they_are_filled() -> None:
    server = SimulatedServer().open()
    cache = tracking(server)
    for _ in range(20):
        cache.send(request("MGET", *range(1000)) + line("FLUSHALL"))
        server.tick()
        assert cache.take().endswith(EVERYTHING)
    assert sum(map(len, server.node.tracking.table.garbage)) <= 1000


def test_long_keys_do_not_fill_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """A key that is too long to be written may still be read."""
    monkeypatch.setattr("meridian_resp.session.tracking.TABLE_BYTES_MAX", 5500)
    server = SimulatedServer().open()
    cache = tracking(server)
    received = b"".join([server.ask(cache, f"GET {number:01000}") for number in range(20)])
    assert (server.node.tracking.table.key_count, received.count(INVALIDATE)) == (5, 15)


@pytest.mark.parametrize("count", [2, 400])
@pytest.mark.parametrize("options", ["", "NOLOOP", "NOLOOP BCAST"])
def test_a_field_that_expires_in_an_own_command_is_no_own_write(count: int, options: str) -> None:
    server = SimulatedServer().open()
    fill = request("HSET", "k", *range(2 * count))
    server.ask(server.connect(), fill, "HPEXPIRE k 500 FIELDS 1 0")
    cache = tracking(server, options)
    assert server.ask(cache, "HGET k 0") == b"$1\r\n1\r\n"
    server.pass_s(1)
    assert server.ask(cache, "HSET k 2 new") == b":0\r\n" + KEY


def test_a_redirect_breaks_when_the_user_of_its_receiver_is_deleted() -> None:
    server = SimulatedServer().open()
    admin, receiver = server.connect(), tracking(server)
    server.ask(admin, "ACL SETUSER other on >secret")
    assert server.ask(receiver, "AUTH other secret") == b"+OK\r\n"
    cache = tracking(server, f"REDIRECT {server.session(receiver).identifier}")
    server.ask(cache, "GET k", "SET k 1")
    assert receiver.take() == KEY
    server.ask(cache, "GET k")
    server.ask(admin, "ACL DELUSER other", "SET k 2")
    assert b"tracking-redir-broken" in cache.take()
    assert len(server.node.tracking.clients) == 1
