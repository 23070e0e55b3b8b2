"""`meridian-ctl wal dump FILE`: shows the batches in a segment of the write-ahead log."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import TYPE_CHECKING

from storage import entry_format
from storage.batch_format import decode_header, iterate_effects
from storage.entry_format import EntryKind, decode_committed, decode_effects, decode_payload
from storage.filenames import FileKind
from storage.group_logs import has_entries
from storage.wal.format import HEADER_BYTES
from storage.wal.format import decode_header as decode_segment_header
from storage.wal.reader import SegmentReader
from tools.ctl.commands import add_command, add_group
from tools.ctl.data_files import open_file
from tools.ctl.entries import describe_put
from tools.ctl.output import Failure, Line, Value

if TYPE_CHECKING:
    from tools.ctl.commands import Commands


def add(commands: Commands) -> None:
    verbs = add_group(commands, "wal", "segments of the write-ahead log")
    dump = add_command(verbs, "dump", run_dump, "show the batches of a segment")
    dump.add_argument("file", nargs="+", help="for example data/segment_0000000001.wal")


def run_dump(options: argparse.Namespace) -> Iterator[Line]:
    """Shows all batches of the files with their effects.

    Raises:
        Failure: there is no such file, or a segment ends with a damaged record.
    """
    damaged = []
    for path in options.file:
        files, name = open_file(path, FileKind.SEGMENT)
        data = files.read(name)
        if decode_segment_header(bytes(data[:HEADER_BYTES]), name) is None:
            yield Line(f"{name}: preallocated, not used yet", {"file": name, "batches": 0})
            continue
        reader = SegmentReader(data, name)
        yield from segment_lines(reader)
        if reader.damage:
            damaged.append(f"{path}: from byte {reader.end_position} on: {reader.damage}")
    if damaged:
        note = "  At the end of the newest segment, this is an incomplete write and harmless"
        raise Failure("\n".join([*damaged, note]))


def segment_lines(reader: SegmentReader) -> Iterator[Line]:
    header = reader.header
    yield Line(
        f"segment {header.number}, begins at offset {header.base_offset} of the log",
        {"segment": header.number, "base_offset": header.base_offset},
    )
    batches = 0
    for payload in reader.payloads():
        batches += 1
        offset = reader.end_offset
        if has_entries(payload):
            yield Line(f"log entries up to offset {offset}:", {"entries_end_offset": offset})
            yield from entry_lines(payload)
        else:
            yield batch_line(payload, offset)
            yield from effect_lines(payload)
    end = "in damage" if reader.damage else "cleanly"
    yield Line(
        f"{batches} batches, {reader.end_position} bytes used, ends {end}",
        {"batches": batches, "bytes_used": reader.end_position, "damage": reader.damage},
    )


def batch_line(payload: bytes, end_offset: int) -> Line:
    header = decode_header(payload)
    place = f"partition {header.partition}, term {header.term}, sequence {header.sequence}"
    return Line(
        f"batch up to offset {end_offset}: {header.count} effects, {place}",
        {
            "batch_end_offset": end_offset,
            "effects": header.count,
            "partition": header.partition,
            "term": header.term,
            "sequence": header.sequence,
        },
    )


def entry_lines(payload: bytes) -> Iterator[Line]:
    """Yields the log entries of replicated partitions in a record, with their effects."""
    for entry in decode_payload(payload):
        header = entry_format.decode_header(entry)
        if header.kind == EntryKind.COMMITTED:
            for group, index in decode_committed(entry).items():
                facts: dict[str, Value] = {"group": group, "committed": index}
                yield Line(f"  group {group} is committed up to entry {index}", facts)
            continue
        if header.kind in (EntryKind.CREATED, EntryKind.DROPPED):
            event = EntryKind(header.kind).name.lower()
            yield Line(f"  group {header.group} is {event}", {"group": header.group, event: True})
            continue
        place = f"entry {header.index} of group {header.group}, term {header.term}"
        yield Line(
            f"  {place}", {"group": header.group, "term": header.term, "index": header.index}
        )
        if header.kind == EntryKind.EFFECTS:
            for key, record in decode_effects(entry):
                text, data = describe_put(key, record)
                yield Line(f"    {text}", data)


def effect_lines(payload: bytes) -> Iterator[Line]:
    for key, record in iterate_effects(payload):
        text, data = describe_put(key, record)
        yield Line(f"  {text}", data)
