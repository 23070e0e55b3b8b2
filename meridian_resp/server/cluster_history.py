"""The history of the cluster as this node has seen it: joins, failures and changes of leaders.

Each node keeps its own history, so that events are also recorded while the metadata log has no
leader. The file (docs/formats/cluster-journal.md) is not fsynced. Nothing depends on it, so
damaged lines are skipped and write errors are only logged.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec
import trio

from cluster.identity import NodeId
from cluster.membership.messages import MemberStatus
from cluster.metadata.values import ClusterMap
from cluster.metadata.views import SlotView
from cluster.overview import Event
from cluster.slots import SlotSet
from meridian_resp.session.cluster_port import ClusterPort
from storage.blocking import run_in_thread
from storage.codec import checksum

logger = logging.getLogger(__name__)

FILE_NAME: Final = "events.jsonl"
EVENTS_MAX: Final = 1000
INTERVAL_S: Final = 2.0


class ClusterHistory:
    """Periodically compares the cluster with its previous state, and records the changes."""

    def __init__(self, port: ClusterPort, events: list[Event], now_ms: Callable[[], int]) -> None:
        self._port = port
        self._events = events
        self._now_ms = now_ms
        self._map: ClusterMap | None = None
        self._view: SlotView | None = None
        self._has_moves = False
        self._down: set[NodeId] = set()

    async def run(self, directory: Path) -> None:
        """Loads the earlier events, and records new ones until cancelled."""
        path = directory / FILE_NAME
        self._events += await run_in_thread(_load, path)
        while True:
            await trio.sleep(INTERVAL_S)
            if new := [Event(self._now_ms(), text) for text in self._changes()]:
                self._events[:] = (self._events + new)[-EVENTS_MAX:]
                await run_in_thread(_save, path, list(self._events))

    def _changes(self) -> Iterator[str]:
        current = self._port.map()
        if current is None:
            return
        if self._map is None or self._map.cluster != current.cluster:
            yield f"this node is up in cluster {current.cluster}, members: {len(current.members)}"
        if not current.has_layout_of(self._map):
            had_moves, self._has_moves = self._has_moves, current.has_moves
            if self._map is not None:
                yield from _map_changes(self._map, current)
                if self._has_moves and not had_moves:
                    yield f"{len(current.moves())} partitions began to move"
                elif had_moves and not self._has_moves:
                    yield "all moves have ended"
        down = set(self._down)
        for seen in self._port.members():
            if seen.node in current.members and seen.status.is_live == (seen.node in self._down):
                self._down ^= {seen.node}
                verbs = {MemberStatus.LEFT: "was stopped", MemberStatus.DEAD: "died"}
                yield f"{current.members[seen.node].label} {verbs.get(seen.status, 'is back')}"
        self._map = current
        # During moves, leader changes are merged into one event until a node fails or returns.
        view = self._port.slot_view() if down != self._down or not self._has_moves else None
        if view is not None and view is not self._view:
            yield from _takeovers(current, self._view or view, view)
            self._view = view


def _map_changes(old: ClusterMap, new: ClusterMap) -> Iterator[str]:
    for node, member in new.members.items():
        if node not in old.members:
            yield f"{member.label} joined"
        elif member.state is not old.members[node].state:
            yield f"{member.label} is {member.state.name.lower()}"
    for node in sorted(old.members.keys() - new.members.keys()):
        yield f"{old.members[node].label} left the cluster"
    if old.home_datacenter != new.home_datacenter:
        yield f"datacenter {new.home_datacenter} became the home"
    lost = old.partitions.keys() - new.partitions.keys()
    if old.orphans() and not new.orphans():
        empty = SlotSet.union(
            p.slots
            for n, p in new.partitions.items()
            if n not in old.partitions and not p.configuration and p.voters
        )
        yield "the failover has ended" + (f"; no copy was left of slots {empty}" if empty else "")
    elif lost and (old.cluster == new.cluster or new.continues):
        yield f"{len(lost)} partitions were given up with their keys"
    if len(new.partitions) > len(old.partitions):
        yield f"there are now {len(new.partitions)} partitions"


def _takeovers(current: ClusterMap, old: SlotView, new: SlotView) -> Iterator[str]:
    slots = [partition.slots.ranges[0][0] for partition in current.partitions.values()]
    gains = Counter(new.leaders[s] for s in slots if old.leaders[s] not in (None, new.leaders[s]))
    for node, member in current.members.items():
        if gains[node]:
            yield f"{member.label} took over {gains[node]} of {len(slots)} partitions"


class _Line(msgspec.Struct, forbid_unknown_fields=True):
    """An event in the file. Earlier builds wrote no checksum."""

    time_ms: int
    text: str
    crc32c: int | None = None


def _checksum(event: Event) -> int:
    return checksum(f"{event.time_ms} {event.text}".encode())


def _decode(data: bytes) -> Event | None:
    """Returns None if the line is damaged."""
    try:
        line = msgspec.json.decode(data, type=_Line)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
    event = Event(line.time_ms, line.text)
    return event if line.crc32c in (None, _checksum(event)) else None


def _load(path: Path) -> list[Event]:
    try:
        lines = path.read_bytes().splitlines()
    except FileNotFoundError:
        return []
    except OSError as error:
        logger.warning("The history of events cannot be read: %s", error)
        return []
    events = [event for event in map(_decode, lines) if event is not None]
    if skipped := len(lines) - len(events):
        logger.warning("Damaged lines in %s were skipped: %d", path, skipped)
    return events[-EVENTS_MAX:]


def _save(path: Path, events: list[Event]) -> None:
    lines = [_Line(event.time_ms, event.text, _checksum(event)) for event in events]
    temporary = path.with_suffix(".new")
    try:
        temporary.write_bytes(msgspec.json.Encoder().encode_lines(lines))
        temporary.replace(path)
    except OSError as error:
        logger.warning("The history of events cannot be saved: %s", error)
