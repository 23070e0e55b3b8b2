"""The history of events."""

from pathlib import Path

import trio
import trio.testing

from cluster.metadata import commands as c
from cluster.overview import Event
from meridian_resp.server.cluster_history import FILE_NAME, ClusterHistory
from tests.cluster.metadata.maps import first_map, member, node_id, run
from tests.harness.fake_cluster import FakeCluster, fake_cluster


async def observe(
    autojump_clock: trio.testing.MockClock, directory: Path, *steps: tuple[FakeCluster, str]
) -> list[Event]:
    """Shows each state of the cluster to a new history, until its last event has the text."""
    port = fake_cluster()
    events: list[Event] = []

    autojump_clock.autojump_threshold = 0.001  # leaves time for the file thread
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ClusterHistory(port, events, lambda: 7).run, directory)
        for state, text in steps:
            port.set_map(state.map())
            port.views = state.views
            while not events or text not in events[-1].text:  # noqa: ASYNC110 # no signal
                await trio.sleep(1)
        nursery.cancel_scope.cancel()
    return events


async def test_events_survive_a_restart_and_a_damaged_line(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    first = first_map(3)
    joined = run(first, c.AddMember(member(3)))
    before = await observe(
        autojump_clock,
        tmp_path,
        (fake_cluster(first), "this node is up"),
        (fake_cluster(joined), "17404) joined"),
        (fake_cluster(joined, node_id(1)), "17402) died"),
        (fake_cluster(joined), "17402) is back"),
        (fake_cluster(run(joined, c.AcceptLoss((node_id(1),), 9))), "took over"),
    )
    assert before[4].text.endswith("17402) left the cluster")
    with (tmp_path / FILE_NAME).open("ab") as file:
        file.write(b'{"time_ms": \xff')
    events = await observe(autojump_clock, tmp_path, (fake_cluster(first), "this node is up"))
    assert events[:-1] == before


async def test_a_flipped_bit_never_changes_an_event(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    step = fake_cluster(first_map(3)), "this node is up"
    line = b'{"time_ms":5,"text":"n2 died","crc32c":1032523499}\n'
    (tmp_path / FILE_NAME).write_bytes(line)
    assert (await observe(autojump_clock, tmp_path, step))[:-1] == [Event(5, "n2 died")]
    for at in range(len(line)):
        damaged = bytearray(line)
        damaged[at] ^= 1
        (tmp_path / FILE_NAME).write_bytes(damaged)
        assert (await observe(autojump_clock, tmp_path, step))[:-1] == [], damaged


async def test_events_of_a_build_without_checksums_are_kept(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    (tmp_path / FILE_NAME).write_bytes(b'{"time_ms":5,"text":"n2 died"}\n')
    step = fake_cluster(first_map(3)), "this node is up"
    assert (await observe(autojump_clock, tmp_path, step))[:-1] == [Event(5, "n2 died")]


async def test_events_are_shown_although_they_cannot_be_saved(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    steps = (fake_cluster(first_map(2)), "is up"), (fake_cluster(first_map(3)), "took over")
    events = await observe(autojump_clock, tmp_path / "missing", *steps)
    assert events[1].text.endswith("joined")
