"""Whole servers under random faults, and under faults that chance rarely arranges."""

from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from trio.abc import Clock

from cluster.repairs import Repairs
from meridian_resp.app import _drain
from meridian_resp.config.choices import AppendFsync
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.database import SHARD_MASK, Database
from meridian_resp.keyspace.element_access import ElementAccess
from meridian_resp.keyspace.memory_limit import MemoryLimit
from meridian_resp.keyspace.stored_dict import StoredDict
from meridian_resp.keyspace.values import ABSENT
from meridian_resp.routing.change_feed import ChangeFeed
from meridian_resp.routing.connections import Connection
from meridian_resp.routing.forwarding import Forwarding, Request
from meridian_resp.routing.replicas import Replicas
from meridian_resp.routing.routed_commands import RoutedCommands
from meridian_resp.routing.routing import Routing
from meridian_resp.server.value_loading import ValueLoading
from meridian_resp.session.session import Session
from meridian_resp.session.tracking import Tracking
from meridian_resp.types.hashes.expiries import Expiries
from tests.harness.effort import effort
from tests.harness.joined_servers import KEYS, JoinedServer, JoinedServers, joined
from tests.sim.server_simulation import run_seed

A, B, C = KEYS.values()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(effort(3, 100)))
def test_random_histories_are_linearizable(seed: int) -> None:
    counts = run_seed(seed)
    assert counts["answered"] and not counts["undecided"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", effort([1, 2], range(30)))
def test_all_data_types_survive_moves_splits_and_kills(seed: int) -> None:
    counts = run_seed(seed, is_mixed=True)
    assert counts["replies"] > 100 and counts["cached values"]
    assert counts["hashes with expired fields"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", effort([4], range(30)))
def test_collections_on_disk_survive_moves_splits_and_kills(seed: int) -> None:
    assert run_seed(seed, is_mixed=True, is_on_disk=True)["replies"] > 100


@pytest.mark.slow
@pytest.mark.extended
@pytest.mark.parametrize("seed", effort([1], range(30)))
def test_all_data_types_survive_faults_of_disks_links_and_power(seed: int) -> None:
    assert run_seed(seed, is_mixed=True, has_all_faults=True)["replies"] > 100


def repeat_unanswered_writes(patch: pytest.MonkeyPatch) -> None:
    lose = Forwarding._lose

    def repeat(self: Forwarding, request: Request, why: str) -> None:
        request.may_repeat = True
        lose(self, request, why)

    patch.setattr(Forwarding, "_lose", repeat)


def read_without_quorum(patch: pytest.MonkeyPatch) -> None:
    use = Replicas.use
    patch.setattr(
        Replicas,
        "use",
        lambda self, session, partition, level, is_write: use(
            self, session, partition, level if is_write else "ONE", is_write
        ),
    )


def overtake_earlier_requests(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Request, "find_previous", lambda self: setattr(self, "previous", None))
    settle = Forwarding._settle

    def settle_any(self: Forwarding, request: Request, reply: bytes) -> None:
        request.session.forwarded.setdefault(request.message.slot, request)
        settle(self, request, reply)

    patch.setattr(Forwarding, "_settle", settle_any)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "plant",
    [repeat_unanswered_writes, *effort([], [read_without_quorum, overtake_earlier_requests])],
)
@pytest.mark.extended
def test_random_histories_find_a_planted_bug(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=r"not linearizable|returned .* instead of") as found:
        for seed in range(55, 333, 3):
            run_seed(seed)
    print(*found.value.__notes__)


@pytest.mark.slow
@pytest.mark.extended
def test_mixed_clients_find_drafts_that_compaction_has_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("storage.compaction.merge.DRAFT_MARKER", b"missing")
    with pytest.raises(AssertionError, match=r"a collection has|it has \d+ elements|wrong"):
        for seed in range(20):
            run_seed(seed, is_mixed=True)


@pytest.mark.skipif(effort(True, False), reason="takes minutes; make test-long runs it")
@pytest.mark.slow
def test_mixed_clients_find_an_undone_write_that_was_acknowledged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fail = Replicas._fail

    def acknowledge(self: Replicas, failures: list[Any], refusal: str) -> None:
        if not refusal:
            fail(self, failures, refusal)
        for failed in failures if refusal else ():
            failed.place.release()

    monkeypatch.setattr(Replicas, "_fail", acknowledge)
    with pytest.raises(AssertionError, match=r"wrong (reply|elements|fields)"):
        for seed in range(20):
            run_seed(seed, is_mixed=True, has_all_faults=True)


def scan_in_an_order_of_the_node(patch: pytest.MonkeyPatch) -> None:
    """Correct while the value stays in the memory of one leader."""
    orders: dict[ElementAccess, list[bytes]] = {}

    def scan(self: ElementAccess, cursor: int, count: int) -> tuple[int, list[bytes]]:
        if isinstance(self.keys, StoredDict):
            return self.keys.scan(cursor, count)
        order, end = orders.setdefault(self, list(self.keys)), cursor + count
        return end * (end < len(order)), [key for key in order[cursor:end] if key in self.keys]

    patch.setattr(ElementAccess, "scan", scan)


def evict_keys_without_expiry(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MemoryLimit, "_candidates", lambda self: self._unused(only_expiring=False))


def evict_without_logging(patch: pytest.MonkeyPatch) -> None:
    choose = MemoryLimit.choose_evictions

    def choose_and_hide(self: MemoryLimit) -> list[Any]:
        for database, key in choose(self):
            database.forget(key)
            database.hot[hash(key) & SHARD_MASK][key] = ABSENT
        return []

    patch.setattr(MemoryLimit, "choose_evictions", choose_and_hide)


def load_nothing_after_a_takeover(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ValueLoading, "wake", lambda self: None)


def redirect_a_forwarded_request(patch: pytest.MonkeyPatch) -> None:
    run = RoutedCommands._run_elsewhere

    def run_twice(self: Any, command: Any, context: Any, *request: Any) -> Any:
        arguments, slot, level = request
        if command.spec.name in ("lpush", "rpush", "hset", "zadd", "sadd"):
            self._forwarding.forward(context.session, slot, [arguments], level, True)
        return run(self, command, context, *request)

    patch.setattr(RoutedCommands, "_run_elsewhere", run_twice)


def redirect_to_the_first_leader(patch: pytest.MonkeyPatch) -> None:
    redirect, first = Routing.redirect, {}

    def redirect_again(self: Routing, slot: int, session: Session) -> None:
        try:
            redirect(self, slot, session)
        except CommandError as error:
            raise CommandError(first.setdefault(slot, str(error))) from None

    patch.setattr(Routing, "redirect", redirect_again)


def compare_at_any_index(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Repairs, "_apply", lambda *_: True)


def keep_caches_when_a_route_is_lost(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ChangeFeed, "follow_routes", lambda self: None)


def fill_caches_from_followers(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Tracking, "needs_leader", lambda *_: False)


def remove_later_fields_too(patch: pytest.MonkeyPatch) -> None:
    expired = Expiries.expired
    patch.setattr(Expiries, "expired", lambda self, now_ms, n: expired(self, now_ms + 5000, n))


def keep_expired_fields(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Database, "expire_fields", lambda *_: False)


@pytest.mark.skipif(effort(True, False), reason="takes minutes; make test-long runs it")
@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("plant", "first_seed", "complaint"),
    [
        (scan_in_an_order_of_the_node, 0, "wrong elements in .SCAN"),
        (compare_at_any_index, 0, "the copies differ"),
        (evict_keys_without_expiry, 1, "wrong (reply|elements|fields|copy)"),
        (evict_without_logging, 1, "is back|wrong number of keys|is stale"),
        (load_nothing_after_a_takeover, 1, "exceeds maxmemory"),
        (redirect_a_forwarded_request, 2, "wrong reply"),
        (redirect_to_the_first_leader, 2, "endless redirects"),
        (keep_caches_when_a_route_is_lost, 0, "is stale"),
        (fill_caches_from_followers, 0, "is stale"),
        (remove_later_fields_too, 0, "wrong fields"),
        (keep_expired_fields, 0, "wrong fields"),
    ],
)
def test_mixed_clients_find_a_planted_bug(
    plant: Callable[[pytest.MonkeyPatch], None],
    first_seed: int,
    complaint: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=complaint) as found:
        for seed in range(first_seed, 30, 3):
            run_seed(seed, is_mixed=True)
    print(*found.value.__notes__)


@pytest.mark.parametrize("number", [1, 4])
async def test_a_deposed_leader_does_not_report_an_empty_list(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    servers.held |= {(2, 1), (3, 1), (2, 4), (3, 4)}
    await servers.pause(1, 3)
    assert await servers.ask(2, f"RPUSH {A} job") == 1
    assert "NOQUORUM" in await servers.ask(number, f"BLPOP {A} 0.1")


async def test_a_node_with_a_full_disk_hands_over_and_forwards(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """No append fails here: writes are refused earlier, for lack of the next log segment."""
    servers[1].files.capacity = 0
    while servers[1].engine.refusal is None:
        await servers.ask(1, f"SET {A} {'x' * 30_000}")
        await trio.sleep(0.2)
    await trio.sleep(3)
    for _ in range(20):
        for number in (4, 1):
            assert await servers.ask(number, f"MSET {A} 1 {B} 1") == "OK"
            assert await servers.ask(number, "MULTI", f"INCR {A}", "EXEC") == [2]
        await trio.sleep(0.5)


async def test_nodes_that_stop_together_do_not_wait_for_successors(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    with trio.fail_after(1):
        async with trio.open_nursery() as nursery:
            for server in servers.running.values():
                nursery.start_soon(server.serving.resign)


@pytest.mark.parametrize("number", [1, 4])
async def test_commands_wait_until_a_restarted_node_has_its_map(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    await servers.ask(2, f"SET {A} 1")
    await servers.stop(number)
    await servers.start(number, is_confirmed=False)
    reader, writer = servers.connect(number), servers.connect(number)
    reader.send("PING", "KEYS *")
    writer.send("MULTI", f"INCR {A}", "EXEC")
    assert await reader.take() + await writer.take() == ["PONG", "OK"]
    servers[number].cluster.set_map(servers.map)
    assert await reader.replies(1) + await writer.replies(2) == [[A], "QUEUED", [2]]


async def test_a_stopping_node_delivers_an_element_that_was_popped_for_its_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    served, waiting = servers.connect(4), servers.connect(4)
    for client in (served, waiting):
        client.send(f"BLPOP {C} 0")
        await client.take()
    servers.held.add((3, 4))
    assert await servers.ask(3, f"RPUSH {C} job") == 1
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.stop, 4)
        await trio.sleep(0.5)
        servers.heal()
    assert await served.take() + await waiting.take() == [[C, "job"]]
    assert await servers.ask(3, f"RPUSH {C} next", f"LLEN {C}") == 1


async def test_a_stopping_node_delivers_an_element_from_a_leader_that_has_just_ended(
    autojump_clock: Clock,
) -> None:
    async with joined(2, replicas=1) as servers:
        client = servers.connect(2)
        client.send(f"BLPOP {A} 0")
        await client.take()
        servers.held.add((1, 2))
        assert await servers.ask(1, f"RPUSH {A} job") == 1
        servers[2].io.paused_until = trio.current_time() + 0.1  # the stop begins before a tick
        servers.kill_after_delivery(1)
        await servers.stop(2)
        assert await client.take() == [[A, "job"]]


@pytest.mark.parametrize("is_in_socket", [False, True])
async def test_a_stopping_leader_waits_until_a_slow_node_has_its_reply(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, is_in_socket: bool
) -> None:
    async with joined(2, replicas=1) as servers:
        await servers.ask(2, f"RPUSH {A} job")
        link, client = servers.links[1, 2], servers.connect(2)
        servers.held.add((1, 2))
        client.send(f"RPOP {A}")
        assert await client.take() == []
        if is_in_socket:
            monkeypatch.setattr(Connection, "queued_bytes", 0)
            monkeypatch.setattr(servers[1].io, "unsent_bytes", lambda _: link.queued_bytes)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(servers.stop, 1)
            servers.held.add((2, 1))
            await trio.sleep(3)
            servers.heal()
        assert await client.read() == "job"


async def test_a_stop_does_not_wait_for_a_lagging_follower_with_an_idle_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert await servers.ask(3, f"SET {A} 1") == "OK"
    write = f"SET {{{A}}}long {'x' * 10_000}"
    assert await servers.ask(1, write) == "OK"
    idle = servers.connect(3)
    idle.send(f"BLPOP {{{A}}}list 0")
    await idle.take()
    servers.held.add((1, 3))
    assert await servers.ask(1, write) == "OK"
    with trio.fail_after(6):
        await servers.stop(1)


@pytest.fixture
def slow_down_fsync(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> Callable[[JoinedServer], None]:
    async def run_slowly(call: Callable[[], object]) -> object:
        await trio.sleep(0.4)
        return call()

    return lambda server: monkeypatch.setattr(server.engine._syncer, "_run_blocking", run_slowly)


async def test_a_stopping_leader_answers_the_forwarded_requests_that_it_has_run(
    autojump_clock: Clock, slow_down_fsync: Callable[[JoinedServer], None]
) -> None:
    """The reply waits for a slow fsync. Requests that arrive meanwhile are refused."""
    async with joined(2, replicas=1, appendfsync=AppendFsync.ALWAYS) as servers:
        assert await servers.ask(1, f"RPUSH {A} second first") == 2
        slow_down_fsync(servers[1])
        early, late = servers.connect(2), servers.connect(2)
        early.send(f"RPOP {A}")
        assert await early.take() == []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(servers.stop, 1)
            await trio.sleep(0.3)
            late.send(f"RPOP {A}")
        assert await early.read() == "first"
        await servers.start(1)
        assert await late.read() == "second"


async def test_a_client_that_does_not_read_costs_no_other_node_its_reply(
    autojump_clock: Clock, slow_down_fsync: Callable[[JoinedServer], None]
) -> None:
    async with joined(2, replicas=1, appendfsync=AppendFsync.ALWAYS) as servers:
        leader, client = servers[1], servers.connect(2)
        await servers.ask(1, f"RPUSH {A} job", f"SET {B} {'x' * 10_000}")
        leader.io.connect(buffer_bytes=1000).send(f"GET {B}\r\n".encode())
        await trio.testing.wait_all_tasks_blocked()
        slow_down_fsync(leader)
        leader.settings.shutdown_timeout_s = 1
        leader.node_scope.cancel()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_drain, leader.node, leader.settings)
            await trio.sleep(0.85)
            client.send(f"RPOP {A}")
        servers.kill_after_delivery(1)
        assert await client.read() == "job"


@pytest.mark.parametrize(
    ("commands", "replies"),
    [
        ([f"SET {B} 1", "PUBLISH a b", f"DEL {B}"], ["OK", 0, 1]),
        ([f"SET {B} 1", "KEYS *", "FLUSHALL"], ["OK", [B], "OK"]),
        (["FLUSHALL"], ["OK"]),
    ],
)
async def test_the_end_of_the_input_drops_no_command(
    servers: JoinedServers, autojump_clock: Clock, commands: list[str], replies: list[object]
) -> None:
    """As in `echo FLUSHALL | nc`."""
    servers.latency = lambda: 0.01
    client = servers.connect(4)
    client.send(*commands)
    client.socket.end()
    await trio.sleep(1)
    assert await client.take() == replies and client.socket.is_closed
