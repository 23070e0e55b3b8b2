"""Which nodes vote in a group.

A configuration is the content of a log entry, and takes effect when the entry is appended. While
the voters change, it is joint: elections, commits and quorum waits need a majority of the new
voters and a majority of the former ones (section 6 of the Raft paper).

Learners are not part of the configuration: they receive the log, but do not vote.
"""

from collections.abc import Collection, Mapping

import attrs
import msgspec

from cluster.raft.quorum import majority_of
from storage.codec import decode_struct
from storage.errors import CorruptionError
from storage.group_state import Index


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """The voters of a group."""

    voters: tuple[str, ...]
    outgoing: tuple[str, ...] = ()
    """The former voters, while the configuration is joint."""
    number: Index = 0
    """Increases with each change, even if the loss of a majority has set the log back."""


@attrs.frozen
class Quorum:
    """One set of voters, or two during a joint change, each with its required count."""

    sets: tuple[tuple[tuple[str, ...], int], ...]
    has_lost_majority: bool = False

    @staticmethod
    def of(configuration: Configuration, lost: Collection[str] = ()) -> Quorum:
        """Returns the quorum after excluding permanently lost nodes.

        It is a majority of the original voters. If fewer remain, it is all remaining voters.
        """
        sets, has_lost_majority = [], False
        for voters in filter(None, (configuration.voters, configuration.outgoing)):
            left = tuple([name for name in voters if name not in lost])
            majority = majority_of(len(voters))
            has_lost_majority |= len(left) < majority
            if left:
                sets.append((left, min(majority, len(left))))
        return Quorum(tuple(sets), has_lost_majority)

    @property
    def voters(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys([name for voters, _ in self.sets for name in voters]))

    def reached(self, values: Mapping[str, int], needed: int = 0) -> int:
        """Returns the highest value that enough voters of each set have reached.

        Args:
            values: by node; a missing one is 0.
            needed: required voters per set, capped at the size of the set. The default is a
                majority of each set.
        """
        result = []
        for voters, majority in self.sets:
            count = min(needed, len(voters)) or majority
            result.append(sorted([values.get(name, 0) for name in voters])[-count])
        return min(result)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Configuration)


def encode_configuration(configuration: Configuration) -> bytes:
    """Returns the content of a log entry."""
    return _encoder.encode(configuration)


def decode_configuration(data: bytes) -> Configuration:
    """Returns the configuration in a log entry.

    Raises:
        CorruptionError: the bytes are malformed.
    """
    configuration = decode_struct(_decoder, data, "a configuration")
    if not configuration.voters:
        raise CorruptionError("", None, "a configuration has no voters")
    return configuration
