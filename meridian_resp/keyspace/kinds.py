"""The types of keys, with their numbers on disk and their names."""

import enum
from typing import Final

from storage.records import RecordType


class Kind(enum.IntEnum):
    """Type of a key. These values are on disk; see docs/formats/keys-and-records.md."""

    STRING = RecordType.STRING
    LIST = RecordType.LIST
    SET = RecordType.SET
    SORTED_SET = RecordType.SORTED_SET
    HASH = RecordType.HASH
    STREAM = RecordType.STREAM
    #: Clients see it as a string (pages.py).
    PAGED_STRING = RecordType.PAGED_STRING
    JSON = RecordType.JSON
    SYSTEM = RecordType.SYSTEM
    #: In memory only: the key does not exist.
    ABSENT = 16


#: The replies of TYPE.
TYPE_NAMES: Final[dict[int, str]] = {
    Kind.STRING: "string",
    Kind.PAGED_STRING: "string",
    Kind.LIST: "list",
    Kind.SET: "set",
    Kind.SORTED_SET: "zset",
    Kind.HASH: "hash",
    Kind.STREAM: "stream",
    Kind.JSON: "ReJSON-RL",
}
