"""Small files and tables for tests: a directory in memory, and entries to fill tables with."""

from collections.abc import Mapping, Sequence

from hypothesis import strategies

from storage.filenames import table_name
from storage.options import TableOptions
from storage.records import Record, encode_record
from storage.sstable.builder import TableBuilder
from storage.sstable.metadata import TableMetadata

SMALL_BLOCKS = TableOptions(block_bytes=64, bloom_bits_per_key=10)


class MemoryFile:
    """A file of `MemoryFiles`. `MemoryFiles.fail_at` can make a write or sync fail."""

    def __init__(self, owner: MemoryFiles, name: str, position: int) -> None:
        self._owner = owner
        self.name = name
        self.position = position

    def append(self, data: bytes) -> None:
        self.write_at(self.position, data)
        self.position += len(data)

    def append_parts(self, parts: Sequence[bytes]) -> None:
        self.append(b"".join(parts))

    def write_at(self, offset: int, data: bytes) -> None:
        self._owner.step("write")
        content = self._owner.contents[self.name]
        content.extend(bytes(max(0, offset - len(content))))
        content[offset : offset + len(data)] = data

    def read_at(self, offset: int, length: int) -> bytes:
        return bytes(self._owner.contents[self.name][offset : offset + length])

    def truncate(self, size: int) -> None:
        del self._owner.contents[self.name][size:]

    def preallocate(self, size: int) -> None:
        content = self._owner.contents[self.name]
        content.extend(bytes(max(0, size - len(content))))

    def sync(self) -> None:
        self._owner.step("sync")

    def close(self) -> None: ...


class MemoryFiles:
    """A directory of bytearrays. Calls are counted in `steps`; `fail_at` makes one raise."""

    directory = "memory"

    def __init__(self) -> None:
        self.contents: dict[str, bytearray] = {}
        self.steps: list[str] = []
        self.fail_at: int | None = None

    def step(self, name: str) -> None:
        """Count a call that can fail, and fail if it is its turn."""
        self.steps.append(name)
        if self.fail_at is not None and len(self.steps) >= self.fail_at:
            self.fail_at = None
            raise OSError(5, "no luck")

    def create(self, name: str) -> MemoryFile:
        self.step("create")
        self.contents[name] = bytearray()
        return MemoryFile(self, name, 0)

    def open_append(self, name: str) -> MemoryFile:
        return MemoryFile(self, name, len(self.contents[name]))

    def map(self, name: str) -> bytes:
        return self.read(name)

    def read(self, name: str, offset: int = 0, length: int = -1) -> bytes:
        if name not in self.contents:
            raise FileNotFoundError(2, "no such file", name)
        content = self.contents[name]
        return bytes(content[offset : len(content) if length < 0 else offset + length])

    def names(self) -> list[str]:
        return sorted(self.contents)

    def exists(self, name: str) -> bool:
        return name in self.contents

    def size(self, name: str) -> int:
        return len(self.contents[name])

    def rename(self, source: str, target: str) -> None:
        self.step("rename")
        self.contents[target] = self.contents.pop(source)

    def unlink(self, name: str) -> None:
        del self.contents[name]

    def sync_dir(self) -> None:
        self.step("sync_dir")


def build_table(
    files: MemoryFiles,
    number: int,
    entries: Mapping[bytes, bytes],
    options: TableOptions = SMALL_BLOCKS,
) -> TableMetadata:
    """Write a table of these entries and return its metadata."""
    builder = TableBuilder(files.create(table_name(number)), options, number=number)
    for key in sorted(entries):
        builder.add(key, entries[key])
    return builder.finish()


# Few distinct bytes, so that keys share prefixes and meet in several tables.
short_keys = strategies.binary(max_size=3) | strategies.lists(
    strategies.sampled_from([b"\x00", b"\x01", b"a", b"ab", b"\xff"]), max_size=4
).map(b"".join)

records = strategies.builds(
    Record,
    version=strategies.integers(0, 50) | strategies.integers(0, 2**64 - 1),
    payload=strategies.binary(max_size=20),
    tombstone=strategies.booleans(),
    generation=strategies.integers(0, 3),
).map(encode_record)

entries_of_tables = strategies.dictionaries(short_keys, records, max_size=40)
