"""Deltas: the commands between two epochs, sent instead of the whole map.

A node outside the metadata log learns of a newer epoch by gossip and requests a delta. It applies
the commands and compares the digest. If that differs, it requests the whole map.
"""

from collections import deque
from typing import Annotated

from msgspec import Meta

from cluster.encoding import Number, Value, encode
from cluster.errors import ClusterError
from cluster.metadata.commands import Proposal
from cluster.metadata.state_machine import apply_command
from cluster.metadata.values import DIGEST_BYTES, ClusterMap

DELTA_COMMANDS_MAX = 1024
#: Size of the commands that a node keeps. One with function libraries may have 1 MB.
DELTA_BYTES_MAX = 4 << 20


class DeltaMismatch(ClusterError):
    """A delta does not produce the map that it names."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return f"the delta does not fit: {self.reason}"


class Delta(Value, frozen=True):
    """The commands that lead from one map to a later one, and the later map's digest."""

    from_epoch: Number
    to_epoch: Number
    commands: tuple[Proposal, ...]
    digest: Annotated[bytes, Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]


def follow(held: ClusterMap, delta: Delta) -> ClusterMap:
    """Applies a delta and returns the new map, without cached command results.

    An outdated delta is ignored.

    Raises:
        DeltaMismatch: the delta begins after the epoch of `held`, or does not produce the expected
            map.
    """
    current = held.published()
    if delta.to_epoch <= current.epoch:
        return current
    if not delta.from_epoch <= current.epoch:
        raise DeltaMismatch(f"from epoch {delta.from_epoch}, held is {current.epoch}")
    if len(delta.commands) != delta.to_epoch - delta.from_epoch:
        raise DeltaMismatch(f"{len(delta.commands)} commands up to epoch {delta.to_epoch}")
    for proposal in delta.commands[current.epoch - delta.from_epoch :]:
        following, result = apply_command(current, proposal.identifier, proposal.command)
        if following.epoch != current.epoch + 1:
            raise DeltaMismatch(f"after epoch {current.epoch}: {result.text or 'no change'}")
        current = following.published()
    if current.digest() != delta.digest:
        raise DeltaMismatch(f"another map of epoch {current.epoch}")
    return current


class DeltaLog:
    """The newest commands that changed the map, for building deltas."""

    def __init__(self, *, commands_max: int = DELTA_COMMANDS_MAX) -> None:
        self._commands: deque[Proposal] = deque(maxlen=commands_max)
        #: The size of each of these commands.
        self._sizes: deque[int] = deque(maxlen=commands_max)
        self._epoch = 0

    def note(self, from_epoch: int, proposal: Proposal) -> None:
        """Records a command that has changed the map of `from_epoch`."""
        if self._epoch != from_epoch:
            self._commands.clear()
            self._sizes.clear()
        self._commands.append(proposal)
        self._sizes.append(len(encode(proposal)))
        while sum(self._sizes) > DELTA_BYTES_MAX:
            self._commands.popleft()
            self._sizes.popleft()
        self._epoch = from_epoch + 1

    def note_followed(self, held_epoch: int, delta: Delta) -> None:
        """Records the commands of a delta that was applied to the map of `held_epoch`."""
        assert delta.from_epoch <= held_epoch, (delta.from_epoch, held_epoch)
        new = delta.commands[held_epoch - delta.from_epoch :]
        for epoch, proposal in enumerate(new, held_epoch):
            self.note(epoch, proposal)

    def delta_since(self, known_epoch: int, current: ClusterMap) -> Delta | None:
        """Returns the delta from an epoch to the map; None if its commands were dropped.

        Building a delta hashes the whole map.
        """
        missing = current.epoch - known_epoch
        if self._epoch != current.epoch or not 0 < missing <= len(self._commands):
            return None
        newest = tuple(self._commands)[-missing:]
        return Delta(known_epoch, current.epoch, newest, current.digest())
