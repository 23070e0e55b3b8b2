"""The files of a backup: a manifest, and one part per partition; see docs/formats/backup.md.

The manifest is written last, so a directory without one is an unfinished backup. Writing and
verifying check the records in the same way (`Contents`): what was written can be restored, except
for the damaged keys that the manifest lists.
"""

import hashlib
import os
import struct
from collections.abc import Iterator
from typing import Annotated, BinaryIO, ClassVar, Final

import msgspec
import zstandard

from meridian_resp.keyspace.collection import Element, Unloaded
from meridian_resp.transfer.backups import Continuation
from meridian_resp.transfer.restored import ElementCheck, checked_value
from meridian_resp.types import collection_classes
from storage.codec import checksum
from storage.errors import CorruptionError
from storage.filenames import BACKUP_MANIFEST, BACKUP_PART_SUFFIX, INCOMPLETE_BACKUP_MANIFEST
from storage.group_state import Slots, other_slots
from storage.keys import DRAFT_MARKER, SLOT_COUNT, element_prefix, metadata_key, parse_key
from storage.os_files import names_in, path_exists, sync_directory
from storage.read_view import Entry
from storage.records import HEADER_BYTES, RecordType, generation_of
from tools.ctl.output import Failure, Line, quoted, readable

FORMAT: Final = 1
MANIFEST: Final = BACKUP_MANIFEST
#: The name if keys are missing, so that no script or older tool takes the backup for complete.
INCOMPLETE_MANIFEST: Final = INCOMPLETE_BACKUP_MANIFEST
PART_SUFFIX: Final = BACKUP_PART_SUFFIX
DRAFTS: Final = "drafts"
#: Limit for a backup, and for each of its parts.
DAMAGED_MAX: Final = 100_000
_MAGIC: Final = b"meridian-backup "
_MANIFEST_BYTES_MAX: Final = 1 << 30
_FRAME: Final = struct.Struct(">II")
_ELEMENT: Final = int(RecordType.ELEMENT)
_decode_entries = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode


class Counts(msgspec.Struct, kw_only=True):
    """What a part contains. `keys` has a number for each database."""

    keys: list[int]
    records: int = 0
    key_bytes_max: int = 0
    record_bytes_max: int = 0
    block_bytes_max: int = 0


class DamagedKey(msgspec.Struct, frozen=True):
    """A key that cannot be restored. Its remaining records are in the part, and in its counts."""

    database: int
    name: bytes
    problem: str

    def line(self) -> Line:
        name = readable(self.name)
        return Line(
            f"DAMAGED  {_describe(self.name, self.database)} {self.problem}",
            {"event": "damaged", "database": self.database, "key": name, "damage": self.problem},
        )


def check_damaged_count(count: int) -> None:
    if count > DAMAGED_MAX:
        raise Failure(f"more than {DAMAGED_MAX} keys are damaged")


def _describe(name: bytes, database: int | None) -> str:
    """Names the key in full, so that the operator can delete it."""
    return f'the key "{readable(name)}"' + (f" in database {database}" if database else "")


class Part(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The data of some slots at one point in time. `keyspaces` has the id of each database."""

    slots: Annotated[Slots, msgspec.Meta(min_length=1)]
    time_ms: int
    keyspaces: list[int]
    counts: Counts
    size_bytes: int
    sha256: str
    damaged: tuple[DamagedKey, ...] = ()

    @property
    def name(self) -> str:
        return part_name(self.slots[0][0])

    @property
    def block_bytes_max(self) -> int:
        return self.counts.block_bytes_max


class Drafts(msgspec.Struct, frozen=True):
    """The file with the elements that no key had yet. Only point-in-time recovery needs them."""

    size_bytes: int
    sha256: str
    block_bytes_max: int
    name: ClassVar[str] = DRAFTS


class Manifest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`cluster` is empty for a single server. Only its backup may have `log` and `drafts`.

    `unserved` has the slots that are in no part.
    """

    cluster: str
    libraries: dict[str, bytes]
    parts: list[Part]
    indexes: dict[str, bytes] = {}
    log: Continuation | None = None
    drafts: Drafts | None = None
    unserved: Slots = ()

    @property
    def keys(self) -> int:
        return sum([sum(part.counts.keys) for part in self.parts])

    @property
    def damaged(self) -> list[DamagedKey]:
        return [key for part in self.parts for key in part.damaged]

    @property
    def size_bytes(self) -> int:
        return sum([part.size_bytes for part in self.parts])


def part_name(first_slot: int) -> str:
    return f"slot_{first_slot:05d}{PART_SUFFIX}"


def is_backup(directory: str) -> bool:
    """Returns whether a directory has files of a backup, complete or not."""
    names = names_in(directory)
    return any(
        name in (MANIFEST, INCOMPLETE_MANIFEST) or name.endswith(PART_SUFFIX) for name in names
    )


def count_slots(slots: Slots) -> int:
    return sum([last - first + 1 for first, last in slots])


# --- the manifest ---


def encode_manifest(manifest: Manifest) -> bytes:
    body = b"%b%d\n%b\n" % (_MAGIC, FORMAT, msgspec.json.encode(manifest))
    return body + _last_line(body)


def _last_line(body: bytes) -> bytes:
    return b"sha256 %b\n" % hashlib.sha256(body).hexdigest().encode()


def write_manifest(directory: str, manifest: Manifest) -> None:
    """Completes a backup whose parts are fsynced."""
    _check_coverage(manifest)
    is_incomplete = manifest.damaged or manifest.unserved
    path = os.path.join(directory, INCOMPLETE_MANIFEST if is_incomplete else MANIFEST)
    with create(path + ".partial") as file:
        file.write(encode_manifest(manifest))
        file.flush()
        os.fsync(file.fileno())
    sync_directory(directory)
    os.rename(path + ".partial", path)
    sync_directory(directory)


def read_manifest(directory: str) -> Manifest:
    """Raises Failure unless the manifest is intact and covers each slot once."""
    is_incomplete = path_exists(directory, INCOMPLETE_MANIFEST)
    name = INCOMPLETE_MANIFEST if is_incomplete else MANIFEST
    try:
        with open(os.path.join(directory, name), "rb") as file:
            data = file.read(_MANIFEST_BYTES_MAX)
    except FileNotFoundError:
        raise Failure(f"{directory} has no {MANIFEST}, so it is no complete backup") from None
    body = data[: -len(_last_line(b""))]
    if not body.startswith(_MAGIC) or data != body + _last_line(body):
        raise Failure(f"{name} is damaged: its checksum is wrong")
    version, _, document = body.removeprefix(_MAGIC).partition(b"\n")
    if version != b"%d" % FORMAT:
        raise Failure(f"the backup has format {quoted(version)}; this version reads {FORMAT}")
    try:
        manifest = msgspec.json.decode(document, type=Manifest)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Failure(f"{name} is malformed: {error}") from None
    _check_coverage(manifest)
    return manifest


def _check_coverage(manifest: Manifest) -> None:
    slots = [manifest.unserved, *[part.slots for part in manifest.parts]]
    if not manifest.parts or other_slots(slots) or sum(map(count_slots, slots)) != SLOT_COUNT:
        raise Failure("the parts of the backup do not cover each slot exactly once")


def create(path: str) -> BinaryIO:
    """Creates a file that only its owner can read."""
    return open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")


# --- parts ---


def decode_block(block: bytes) -> list[Entry]:
    """Raises CorruptionError."""
    try:
        return _decode_entries(block)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptionError("", None, f"a block is malformed: {error}") from None


class Contents:
    """Checks and counts the records of one part.

    Attributes:
        slot: that of the last key.
        damaged: the keys whose values are invalid. Other damage raises CorruptionError.
    """

    def __init__(self, slots: Slots, keyspaces: list[int]) -> None:
        self.counts = Counts(keys=[0] * len(keyspaces))
        self.slot = -1
        self.damaged: list[DamagedKey] = []
        self._slots = slots
        self._databases = {keyspace: number for number, keyspace in enumerate(keyspaces)}
        self._collections = collection_classes()
        self._last = self._name = b""
        self._database: int | None = None
        #: The prefix of the elements of the last key; empty if it has none.
        self._prefix = b""
        self._check: ElementCheck | None = None
        #: The elements that `_check` has not got yet.
        self._elements: list[Element] = []

    def add(self, block: bytes) -> None:
        """Raises CorruptionError."""
        entries, counts = decode_block(block), self.counts
        for key, record in entries:
            if key <= self._last or len(record) < HEADER_BYTES:
                raise self._error("is followed by a short record, or by one out of order")
            self._last = key
            if not (self._prefix and key.startswith(self._prefix)):
                self.end_key()
                self._add_key(key, record)
                continue
            if self._check is None:
                continue  # the key is damaged
            suffix = key[len(self._prefix) :]
            if record[0] != _ELEMENT or suffix[:1] <= DRAFT_MARKER:
                self._note_damage("has a malformed element")
            else:
                self._elements.append((suffix, record[HEADER_BYTES:]))
        self._check_elements(is_last=False)
        counts.records += len(entries)
        counts.block_bytes_max = max(counts.block_bytes_max, len(block))
        longest = max([len(record) for _, record in entries], default=0)
        counts.record_bytes_max = max(counts.record_bytes_max, longest)

    def end_key(self) -> None:
        """Must be called after the last block."""
        self._check_elements(is_last=True)
        self._check = None

    def _check_elements(self, *, is_last: bool) -> None:
        if self._check is not None:
            elements, self._elements = self._elements, []
            try:
                self._check.add(elements)
                if is_last:
                    self._check.finish()
            except CorruptionError as error:
                self._note_damage(f"is damaged: {error.detail}")

    def _note_damage(self, problem: str) -> None:
        assert self._database is not None
        self.damaged.append(DamagedKey(self._database, self._name, problem))
        self._check, self._elements = None, []
        check_damaged_count(len(self.damaged))

    def _add_key(self, key: bytes, record: bytes) -> None:
        parsed, counts = parse_key(key), self.counts
        self._name = parsed.user_key
        database = self._database = self._databases.get(parsed.keyspace_id)
        if database is None or key != metadata_key(parsed.keyspace_id, parsed.user_key):
            raise self._error("has a record that belongs to no key")
        if parsed.slot != self.slot:
            self.slot = parsed.slot
            if not any(first <= self.slot <= last for first, last in self._slots):
                raise self._error("belongs to another part")
        counts.keys[database] += 1
        counts.key_bytes_max = max(counts.key_bytes_max, len(parsed.user_key))
        try:
            live = checked_value(record, self._collections)
        except CorruptionError as error:
            self._note_damage(f"is damaged, or needs a newer meridian-ctl: {error.detail}")
            self._prefix = key
            return
        if not isinstance(live, bytes) and isinstance(live.value, Unloaded):
            self._check = ElementCheck(live.value)
        generation = generation_of(record)
        self._prefix = element_prefix(key, generation) if generation else b""

    def _error(self, problem: str) -> CorruptionError:
        return CorruptionError("", None, f"{_describe(self._name, self._database)} {problem}")


class BlockWriter:
    """Writes blocks to a new file."""

    def __init__(self, file: BinaryIO) -> None:
        self.block_bytes_max = 0
        self._file = file
        self._hash = hashlib.sha256()
        self._compressor = zstandard.ZstdCompressor(level=1)

    @property
    def size_bytes(self) -> int:
        return self._file.tell()

    def add(self, block: bytes) -> None:
        self.block_bytes_max = max(self.block_bytes_max, len(block))
        packed = self._compressor.compress(block)
        for piece in (_FRAME.pack(len(packed), checksum(packed)), packed):
            self._file.write(piece)
            self._hash.update(piece)

    def finish(self) -> str:
        """Fsyncs the file; returns its SHA-256."""
        self._file.flush()
        os.fsync(self._file.fileno())
        return self._hash.hexdigest()


class PartWriter:
    """Checks the blocks of one part, and writes them to a new file."""

    def __init__(self, file: BinaryIO, slots: Slots, keyspaces: list[int], time_ms: int) -> None:
        self.contents = Contents(slots, keyspaces)
        self.blocks = BlockWriter(file)
        self._slots, self._keyspaces, self._time_ms = slots, keyspaces, time_ms

    def add(self, block: bytes) -> None:
        """Raises CorruptionError."""
        self.contents.add(block)
        self.blocks.add(block)

    def finish(self) -> Part:
        """Fsyncs the file."""
        self.contents.end_key()
        return Part(
            slots=self._slots,
            time_ms=self._time_ms,
            keyspaces=self._keyspaces,
            counts=self.contents.counts,
            size_bytes=self.blocks.size_bytes,
            sha256=self.blocks.finish(),
            damaged=tuple(self.contents.damaged),
        )


def read_blocks(directory: str, part: Part | Drafts) -> Iterator[tuple[bytes, int]]:
    """Yields each block after checking its checksum, with its size in the file.

    Raises:
        CorruptionError: the file is missing or damaged.
    """
    path, running = os.path.join(directory, part.name), hashlib.sha256()
    bytes_max = part.block_bytes_max
    if not path_exists(path):
        raise CorruptionError(part.name, None, "the file is missing")
    with open(path, "rb") as file:
        if (size := os.fstat(file.fileno()).st_size) != part.size_bytes:
            raise CorruptionError(part.name, None, f"{size} bytes instead of {part.size_bytes}")
        while head := file.read(_FRAME.size):
            offset = file.tell() - len(head)
            length, expected = _FRAME.unpack(head.ljust(_FRAME.size, b"\xff"))
            packed = file.read(min(length, 2 * bytes_max + 64))
            if len(packed) != length or checksum(packed) != expected:
                raise CorruptionError(part.name, offset, "the checksum of a block is wrong")
            running.update(head)
            running.update(packed)
            try:
                if not 0 < zstandard.frame_content_size(packed) <= bytes_max:
                    raise CorruptionError(part.name, offset, "a block has a wrong size")
                block = zstandard.decompress(packed)
            except zstandard.ZstdError as error:
                raise CorruptionError(part.name, offset, f"zstd: {error}") from None
            yield block, len(head) + length
    if running.hexdigest() != part.sha256:
        raise CorruptionError(part.name, None, "it is not the file that the manifest describes")


def check_part(directory: str, part: Part, contents: Contents) -> Iterator[int]:
    """Checks every byte and record; yields the sizes of the pieces. Raises CorruptionError."""
    for block, size in read_blocks(directory, part):
        try:
            contents.add(block)
        except CorruptionError as error:
            raise CorruptionError(part.name, None, error.detail) from None
        yield size
    contents.end_key()
    if contents.counts != part.counts:
        raise CorruptionError(part.name, None, "its counts differ from those of the manifest")
