"""Terms and votes of replicated partitions, in the journal.

The replication core decides what must be saved, and waits for it. This module only keeps the
newest record of each group, for a restart and for the next rewrite of the journal.
"""

from collections.abc import Sequence

import msgspec

from cluster.journal.records import Record, RecordKind
from cluster.replication.messages import JournalRecord
from storage.codec import decode_struct

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[JournalRecord])


class GroupRecords:
    """The newest record of each group. Raises CorruptionError if one is unreadable."""

    def __init__(self, recovered: Sequence[Record]) -> None:
        self.by_group: dict[int, JournalRecord] = {}
        for record in recovered:
            if record.kind is RecordKind.GROUPS:
                found = decode_struct(_decoder, record.payload, "the journal's record of groups")
                self.by_group.update({one.group: one for one in found})

    def add(self, records: Sequence[JournalRecord]) -> Record:
        """Returns the journal record to save."""
        self.by_group.update({one.group: one for one in records})
        return Record(RecordKind.GROUPS, _encoder.encode(records))

    def records(self) -> list[Record]:
        groups = list(self.by_group.values())
        return [Record(RecordKind.GROUPS, _encoder.encode(groups))] if groups else []
