"""`ClusterNode` on loopback sockets, with a loop in place of the reactor."""

import errno
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from random import Random

import pytest
import trio
from attrs import evolve

from cluster.errors import ClusterError, ClusterStopped
from cluster.identity import Endpoint
from cluster.journal.file_format import HEADER_BYTES, file_number
from cluster.journal.journal import newest_content
from cluster.journal.records import Record, RecordKind
from cluster.journal.reserve import RESERVE_BYTES
from cluster.journal.state_directory import open_state
from cluster.metadata.commands import Proposal, SetConfigEpoch, SetSetting
from cluster.metadata.options import MetadataOptions
from cluster.metadata.records import recover
from cluster.node import ClusterNode, open_node
from cluster.options import ClusterOptions, ControlOptions, NodeLimits, TlsFiles
from cluster.overview import Overview
from cluster.reports import CopiesReport
from cluster.requests import (
    ClusterRequestRefused,
    CollectReports,
    Done,
    Form,
    Meet,
    Reset,
    SetClientPort,
)
from cluster.transport.datagrams import bind_datagrams
from cluster.transport.messages import MapReply, MapRequest, NodeStateRequest, ProposalRequest
from cluster.transport.network import listen
from cluster.transport.tls import read_dates
from cluster.versions import PROTOCOL_MAX
from compat_tests.ports import free_port
from meridian_resp.server.io import SystemIo
from tests.harness.certificates import OPENSSL, WITHOUT_OPENSSL, Authority
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile
from tests.sim.cluster_world import SimulatedData

HOST = "127.0.0.1"


def options_for(directory: Path, **limits: float) -> ClusterOptions:
    endpoint = Endpoint(HOST, free_port())
    return ClusterOptions(
        data_directory=str(directory),
        listening=endpoint,
        announced=endpoint,
        limits=NodeLimits(**limits),
    )


@asynccontextmanager
async def running(
    options: ClusterOptions,
    files: CrashableFileSystem | None = None,
    data: SimulatedData | None = None,
    io_type: type[SystemIo] = SystemIo,
) -> AsyncIterator[ClusterNode]:
    async def read_links() -> None:
        while True:
            await io.wait()
            for number, events in io.poll():
                node.peers.on_ready(number, events)
            node.peers.flush()

    with closing(io_type()) as io, trio.fail_after(60):
        node = await open_node(options, io, data or SimulatedData(), files)
        async with trio.open_nursery() as nursery:
            await nursery.start(node.run)
            nursery.start_soon(read_links)
            yield node
            nursery.cancel_scope.cancel()


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await trio.testing.wait_all_tasks_blocked(0.005)


def break_disk(files: CrashableFileSystem) -> FailWhile:
    files.on_call = fault = FailWhile(errno.EIO, lambda called, name: called == "sync")
    return fault


async def test_a_node_keeps_its_id_and_cluster_across_a_restart(tmp_path: Path) -> None:
    async with running(options_for(tmp_path)) as node:
        await node.request(Form())
        before = node.own_id, node.map().cluster
    async with running(options_for(tmp_path)) as node:
        await until(node.map)  # it first looks for a process at its former port
        assert (node.own_id, node.map().cluster) == before
        assert node.members()[0].generation.number == 2
        await until(lambda: node.statistics().table.batches)


async def test_a_compacted_journal_replaces_the_old_one(tmp_path: Path) -> None:
    options = evolve(options_for(tmp_path), control=ControlOptions(journal_rewrite_bytes=1000))
    files = CrashableFileSystem()
    async with running(options, files) as node:
        await node.request(Form())
        names, number = files.names(), 0
        while files.names() == names:
            number += 1
            await node.request(SetSetting("last", str(number).zfill(200)))
        before = node.own_id, node.map().cluster, node.map().settings
    async with running(options, files.crash_clone(Random(1), "dropped")) as node:
        await until(lambda: node.map() and node.map().settings == before[2])
        assert (node.own_id, node.map().cluster) == before[:2]


async def test_a_node_that_restarts_often_compacts_its_journal(tmp_path: Path) -> None:
    options = evolve(options_for(tmp_path), control=ControlOptions(journal_rewrite_bytes=20_000))
    files, restarts = CrashableFileSystem(), 4
    async with running(options, files) as node:
        await node.request(Form())
    for _ in range(restarts):
        files = files.crash_clone(Random(1), "dropped")
        async with running(options, files) as node:
            await until(node.map)
            for number in range(20):
                await node.request(SetSetting("last", str(number).zfill(400)))
    # Each start copies the journal to a file with the next number, and so does each compaction.
    assert max(filter(None, map(file_number, files.names()))) > 1 + restarts


async def test_a_start_replays_no_commands_from_before_the_last_snapshot(tmp_path: Path) -> None:
    control = ControlOptions(metadata=MetadataOptions(snapshot_entries=10, kept_entries=2))
    files = CrashableFileSystem()
    async with running(evolve(options_for(tmp_path), control=control), files) as node:
        await node.request(Form())
        for number in range(35):
            await node.request(SetSetting("last", str(number)))
    content = newest_content(files.crash_clone(Random(1), "dropped"), None)
    assert len(recover(content.records).group.entries) <= 10


async def test_two_nodes_meet_change_the_map_and_part(tmp_path: Path) -> None:
    second = options_for(tmp_path / "2")
    async with running(second) as other, running(options_for(tmp_path / "1")) as one:
        await one.request(Meet((other.endpoint,)))
        await until(lambda: one.map() and other.map())
        for node in (one, other):
            await node.request(SetSetting("last", str(node.own_id)))
        await until(lambda: one.map() == other.map())
        assert one.statistics().peers.refused == {}
        await other.leave()
        await until(lambda: "LEFT" in {member.status.name for member in one.members()})
    async with running(second) as alone:
        assert (alone.map(), alone.slot_view()) == (None, None), "it may be an old copy"


async def test_only_a_seed_that_does_not_answer_is_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def warnings() -> set[str]:
        return {text for text in caplog.messages if text.startswith("No node answers")}

    first = options_for(tmp_path / "1")
    swim = evolve(first.control.swim, join_retry_s=0.25, join_attempts_max=4)
    first = evolve(first, control=evolve(first.control, swim=swim))
    async with running(first) as one, running(options_for(tmp_path / "2")) as other:
        # Like a host name, this form of the address needs the resolver.
        seeds = tuple(Endpoint("127.1", node.endpoint.port) for node in (one, other))
        await one.request(Meet(seeds))
        await until(one.map)
        await one.request(Meet((Endpoint("127.1", 1),)))
        await until(warnings)
        assert warnings() == {"No node answers at the gossip port 127.1:1"}


async def test_nodes_recognize_seeds_that_are_given_by_name(tmp_path: Path) -> None:
    plain = [options_for(tmp_path / name) for name in "12"]
    seeds = tuple(Endpoint("127.1", options.listening.port) for options in plain)
    bootstrap = evolve(plain[0].control.bootstrap, seeds=frozenset(seeds))
    control = evolve(plain[0].control, seeds=seeds, bootstrap=bootstrap)
    first, second = (evolve(options, control=control) for options in plain)
    async with running(first) as one, running(second) as other:
        await until(lambda: one.map() and other.map())


async def test_an_answer_waits_until_a_failing_disk_works_again(tmp_path: Path) -> None:
    files, answers = CrashableFileSystem(), []
    async with running(options_for(tmp_path), files) as node:
        fault = break_disk(files)
        node.request_nowait(SetConfigEpoch(node.own_id, 7), answers.append)
        await until(lambda: node.statistics().journal.failures >= 2)
        assert answers == []
        fault.active = False
        await until(lambda: answers)
        after_crash = files.crash_clone(Random(1), "dropped")
    async with running(options_for(tmp_path), after_crash) as node:
        assert node.claims().config_epoch == 7


async def test_a_node_reports_that_its_journal_cannot_be_written(tmp_path: Path) -> None:
    async def troubles() -> list[str]:
        await node.request(CollectReports())
        current, reports = node.map(), node.statistics().control.reports
        return Overview(current, current.members, reports).disk_troubles()

    files, answers, data = CrashableFileSystem(), [], SimulatedData()
    data.reported = CopiesReport()
    async with running(options_for(tmp_path), files, data) as node:
        await node.request(Form())
        fault = break_disk(files)
        node.request_nowait(SetSetting("a", "b"), answers.append)
        await until(lambda: node.statistics().journal.failures >= 2)
        (trouble,) = await troubles()
        assert "cannot write its cluster journal" in trouble and "refuses" not in trouble
        fault.active = False
        await until(lambda: answers)
        assert not await troubles()


async def test_a_journal_that_hangs_counts_as_failing(tmp_path: Path) -> None:
    files, answers, disk_returns = CrashableFileSystem(), [], threading.Event()
    async with running(options_for(tmp_path, save_timeout_s=0.05), files) as node:
        await node.request(Form())
        saves = node._plane.state.outbox.saves
        files.on_call = lambda *_: disk_returns.wait(30)
        node.request_nowait(SetSetting("a", "b"), answers.append)
        await until(lambda: saves.is_failing)
        assert not answers
        disk_returns.set()
        await until(lambda: answers and not saves.is_failing)


async def test_a_damaged_journal_is_replaced_from_memory_after_a_failed_write(
    tmp_path: Path,
) -> None:
    files, answers = CrashableFileSystem(), []
    async with running(options_for(tmp_path), files) as node:
        await node.request(Form())
        await node.request(SetSetting("a", "1"))
        (name,) = [name for name in files.names() if name.startswith("journal")]
        with closing(files.open_append(name)) as file:
            file.write_at(HEADER_BYTES, b"damage")
        fault = break_disk(files)
        node.request_nowait(SetSetting("b", "2"), answers.append)
        await until(lambda: node.statistics().journal.failures)
        fault.active = False
        await until(lambda: answers)
        assert isinstance(answers[0], Done)
    async with running(options_for(tmp_path), files) as node:
        await until(node.map)
        await node.request(SetSetting("c", "3"))
        assert node.map().settings.items() >= {"a": "1", "b": "2", "c": "3"}.items()


async def test_a_node_starts_and_saves_on_a_full_disk(tmp_path: Path) -> None:
    files = CrashableFileSystem(capacity=3 * RESERVE_BYTES)

    def fill() -> None:
        files.capacity -= files.free_bytes()

    async with running(options_for(tmp_path), files) as node:
        fill()
        await node.request(SetConfigEpoch(node.own_id, 7))
    for _ in range(3):
        fill()
        async with running(options_for(tmp_path), files):
            assert files.size("reserve") > 0.9 * RESERVE_BYTES
    fill()
    async with running(options_for(tmp_path), files) as node:
        assert node.claims().config_epoch == 7
        files.capacity += 3 * RESERVE_BYTES
        await node.request(Form())
    assert files.size("reserve") == RESERVE_BYTES


async def test_requests_are_limited_in_number_and_time(tmp_path: Path) -> None:
    files, answers = CrashableFileSystem(), []
    async with running(
        options_for(tmp_path, requests_max=1, request_timeout_s=0.05), files
    ) as node:
        break_disk(files)
        node.request_nowait(Form(), answers.append)
        with pytest.raises(ClusterRequestRefused, match=r"^BUSY"):
            await node.request(Form())
        await until(lambda: answers)
        node.request_nowait(Form(), answers.append)
    assert [(each.text.split()[0], each.is_unknown) for each in answers] == [
        ("TIMEOUT", True),
        ("SHUTDOWN", True),
    ]


async def test_the_node_stops_if_too_much_waits_for_the_disk(tmp_path: Path) -> None:
    with pytest.RaisesGroup(ClusterStopped, flatten_subgroups=True):
        async with running(options_for(tmp_path, unsaved_bytes_max=10)) as node:
            node.request_nowait(Form(), lambda answer: None)
            await trio.Event().wait()


async def test_a_flood_of_messages_is_dropped_and_counted(tmp_path: Path) -> None:
    small = options_for(tmp_path / "1", inbox_count_max=10, turn_inputs_max=2)
    async with running(small) as node, running(options_for(tmp_path / "2")) as sender:
        for token in range(100):
            sender.send(node.endpoint, NodeStateRequest(token))
        await until(lambda: node.statistics().inputs + node.statistics().inputs_dropped == 100)
        assert node.statistics().inputs_dropped > 0


async def test_a_reset_is_durable_keeps_settings_and_ends_other_requests(tmp_path: Path) -> None:
    files, answers = CrashableFileSystem(), []
    async with running(options_for(tmp_path), files) as node:
        await node.request(SetClientPort(1234))
        former, fault = node.own_id, break_disk(files)
        node.request_nowait(Reset(), answers.append)
        node.request_nowait(Form(), answers.append)
        await until(lambda: node.statistics().journal.failures)
        assert (node.own_id, answers) == (former, [])
        fault.active = False
        await until(lambda: answers and node.members()[0].metadata.client_port == 1234)
        assert answers[1].text.startswith("RESET")
        assert node.statistics().control.stage == "unformed"
        new = node.own_id
    async with running(options_for(tmp_path), files) as node:
        assert node.own_id == new != former


@pytest.mark.parametrize("has_keys", [False, True])
async def test_a_reset_is_carried_out_if_it_arrives_while_the_node_takes_a_new_id(
    tmp_path: Path, has_keys: bool
) -> None:
    """`redis-cli --cluster del-node` resets a node just when that node learns of its removal."""
    files, data, answers = CrashableFileSystem(), SimulatedData(), []
    async with running(options_for(tmp_path), files, data) as node:
        former, fault = node.own_id, break_disk(files)
        node.request_nowait(Reset(), answers.append)
        await until(lambda: node.statistics().journal.failures)
        data.keys[5] = int(has_keys)
        node.request_nowait(Reset(), answers.append)
        fault.active = False
        await until(lambda: len(answers) == 2)
        assert node.own_id != former
    if has_keys:
        assert "containing keys" in answers[1].text
    else:
        assert isinstance(answers[1], Done)


async def test_a_reset_node_expects_a_cluster(tmp_path: Path) -> None:
    async with running(options_for(tmp_path)) as node:
        await node.request(Form())
        assert not node.expects_cluster
        await node.request(Reset())
        assert node.expects_cluster
        await node.request(Meet((Endpoint(HOST, 1),)))
        assert (node.expects_cluster, node.is_detached) == (True, False)


async def test_a_new_node_expects_a_cluster_as_soon_as_meet_is_answered(tmp_path: Path) -> None:
    async with running(options_for(tmp_path)) as node:
        assert not node.expects_cluster
        await node.request(Meet((Endpoint(HOST, 1),)))
        assert node.expects_cluster


async def test_a_port_in_use_is_reported_before_anything_is_written(tmp_path: Path) -> None:
    options = options_for(tmp_path / "new")
    with closing(listen(HOST, options.listening.port)), closing(SystemIo()) as io:
        with pytest.raises(OSError, match=f"on {HOST} port {options.listening.port}: "):
            await open_node(options, io, SimulatedData())
    assert not await trio.Path(options.data_directory).exists()


@pytest.mark.skipif(OPENSSL is None, reason=WITHOUT_OPENSSL)
@pytest.mark.parametrize("days", [1, 3], ids=["certificate", "authority"])
async def test_a_certificate_that_expires_is_reported_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, days: int
) -> None:
    class Io(SystemIo):
        def wall_ms(self) -> int:
            return int(now_s * 1000)

    pem = Authority(tmp_path / "authority").sign("node", days=days)
    now_s = min(read_dates(path).last_s for path in (pem.certificate, pem.authority))
    options = evolve(options_for(tmp_path), tls=TlsFiles(pem.certificate, pem.key, pem.authority))
    async with running(options, io_type=Io) as node:
        await node.request(Form())
        assert not node.statistics().certificate_trouble
        now_s += 1
        assert "has expired" in node.statistics().certificate_trouble
        assert node.statistics().certificate_remaining_s == -1
        await until(lambda: "has expired" in caplog.text)
        await node.request(SetSetting("later", "yes"))
    assert caplog.text.count("has expired") == 1


async def test_a_failed_start_releases_the_ports(tmp_path: Path) -> None:
    options, files = options_for(tmp_path), CrashableFileSystem()
    open_state(files, Random(1)).journal.rewrite([Record(RecordKind.CLAIMS, b"\xff")])
    with closing(SystemIo()) as io:
        with pytest.raises(FileNotFoundError):
            await open_node(evolve(options, tls=TlsFiles("no", "no", "no")), io, SimulatedData())
        with pytest.raises(ClusterError):
            await open_node(options, io, SimulatedData(), files)
    listen(HOST, options.listening.port).close()
    bind_datagrams(HOST, options.listening.port).close()


async def test_an_older_build_gets_nothing_but_the_state_and_the_whole_map(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    second, received = options_for(tmp_path / "2"), []
    async with running(second) as old, running(options_for(tmp_path / "1")) as node:
        old.peers.identity = evolve(old.peers.identity, protocol_max=1)
        old.on_message = lambda link, message: received.append(message)
        await node.request(Form())
        await node.request(SetSetting("color", "blue"))
        current, inputs = node.map(), node.statistics().inputs
        old.send(node.endpoint, NodeStateRequest(7))
        old.send(node.endpoint, MapRequest(current.cluster, current.epoch - 1, 8))
        await until(lambda: len(received) == 2 or old.statistics().peers.refused)
        assert received[1:] == [MapReply(current.cluster, None, current, [], 8)]
        assert (received[0].epoch, node.statistics().inputs) == (current.epoch, inputs)
        assert f"{old.endpoint} supports protocol versions up to 1" in caplog.text
        old.send(node.endpoint, ProposalRequest(current.cluster, Proposal(1, SetSetting("a", ""))))
        await until(lambda: old.statistics().peers.refused)
        assert f"it supports versions {PROTOCOL_MAX} to" in caplog.text
        assert (len(received), node.statistics().control.counts) == (2, {})


@pytest.mark.parametrize("is_up", [False, True])
async def test_a_link_to_an_older_build_ends_when_the_version_rises(
    tmp_path: Path, is_up: bool
) -> None:
    second, received = options_for(tmp_path / "2"), []
    async with running(second) as old, running(options_for(tmp_path / "1")) as node:
        old.peers.identity = evolve(old.peers.identity, protocol_max=1)
        old.on_message = lambda link, message: received.append(message)
        node.send(old.endpoint, NodeStateRequest(1))
        if is_up:
            await until(lambda: received)
            await node.request(Form())
        else:
            node.peers.use_protocol(2)
            await until(lambda: not node.statistics().peers.pending)
        assert (node.links(), len(received)) == ([], is_up)
