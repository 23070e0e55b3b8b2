"""The commands behind `meridian-ctl backup` and `restore`; see docs/formats/backup.md.

They exchange records as they are stored, so they do not depend on the type of a value, and no
value is ever in memory as a whole. In a cluster, they are forwarded like any command with a key.
They lack the flag ADMIN, which would forbid that, but have its ACL categories.

A restored key gets a new version and generation. The elements of a large one arrive in several
commands, as a draft (keyspace/large_collections.py). Its marker is in the log, so the draft
outlives a change of leader. Both restoring commands may be repeated after an unknown outcome.
"""

import sys
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from cluster.slots import slot_of
from meridian_resp.commands.arguments import bounded_integer_argument, integer_argument
from meridian_resp.commands.cluster.arguments import slot_argument
from meridian_resp.commands.declarations import KEY
from meridian_resp.commands.long_work import compute
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.collection import ALL_ELEMENTS, Unloaded
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.large_collections import draft_marker
from meridian_resp.keyspace.slices import slice_length
from meridian_resp.keyspace.value_records import element_records
from meridian_resp.keyspace.values import Entry, is_living
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import ONE, ZERO, Reply, integer
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Later, Slices
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.transfer.restored import ElementCheck, checked_value
from meridian_resp.types.streams.value import GROUP_REMOVAL_PROTOCOL, is_group_removal
from storage.backups import LogPosition
from storage.errors import CorruptionError
from storage.group_state import Slots
from storage.keys import DRAFT_MARKER, element_prefix
from storage.read_view import merge_newest
from storage.records import (
    HAS_GENERATION,
    HEADER_BYTES,
    decode_record,
    encode_record,
    is_tombstone,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from meridian_resp.keyspace.collection import ChangedElement, Element
    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.store import Store
    from meridian_resp.keyspace.values import Live
    from meridian_resp.session.context import Context

BACKUP_PROTOCOL: Final = 5
BACKUP_COMMANDS: Final = frozenset(
    f"meridian|{name}"
    for name in ("backup-open", "backup-read", "restore-key", "restore-elements")
)
OUTDATED_REPLICA: Final = (
    "This replica has no link to its primary, so its data may be old or missing. Wait for"
    " master_link_status:up, or promote it with REPLICAOF NO ONE"
)
_OLD_STREAM_NODES: Final = (
    "ERR This stream was saved while a group or consumer was being removed. Restoring it needs"
    f" protocol version {GROUP_REMOVAL_PROTOCOL} of the cluster. Upgrade all nodes first"
)
#: The elements of an abandoned draft keep their disk space for this time.
_DRAFT_LIFE_MS: Final = 24 * 3600 * 1000
#: Table indexes keep storage keys in memory. No type has suffixes of more than 262 bytes.
_SUFFIX_BYTES_MAX: Final = 512
_AFTER_SUFFIXES: Final = b"\xff" * (_SUFFIX_BYTES_MAX + 1)
_OLD_NODES: Final = (
    "ERR Backup and restore are available when all nodes of the cluster are upgraded"
)
_NOT_ALL_KEYS: Final = "NOPERM a backup needs the permission to read all keys"
_NO_DRAFT: Final = "ERR The elements that were sent for this key are gone"
_BAD_RECORD: Final = "ERR This is not the record of a key that this version supports"

_READING: Final = Flag.NOSCRIPT | Flag.NO_MULTI
_WRITING: Final = _READING | Flag.WRITE | Flag.DENYOOM | Flag.SKIP_MONITOR
_CATEGORIES: Final = ("@admin", "@dangerous")
_RESTORED: Final = Keys(("OW", "update"), first=2)
_SLOT, _DRAFT = Argument("slot", "integer"), Argument("draft", "integer")
_ELEMENTS: Final = Argument(
    "element", "block", optional=True, multiple=True,
    arguments=(Argument("suffix"), Argument("payload")),
)  # fmt: skip


class Continuation(msgspec.Struct, frozen=True):
    """What point-in-time recovery needs besides keys and drafts. The records are by name."""

    position: LogPosition
    system_records: dict[str, bytes]


class Opened(msgspec.Struct, frozen=True, kw_only=True):
    """The reply of BACKUP-OPEN, as JSON.

    Attributes:
        cluster: its id; empty for a single server.
        keyspaces: the keyspace id of each database.
        libraries: the code of the function libraries, by name.
        indexes: the definitions of the search indexes, by name.
        log: only from a single server.
        notes: texts that the tool shows to the operator.
    """

    identifier: int
    cluster: str
    time_ms: int
    slots: Slots
    keyspaces: list[int]
    libraries: dict[str, bytes]
    indexes: dict[str, bytes] = {}
    log: Continuation | msgspec.UnsetType = msgspec.UNSET
    notes: list[str] = []


def checked_slot(context: Context, arguments: list[bytes]) -> int:
    """Returns the slot of one of these commands. Raises CommandError if it may not run."""
    context.require_protocol(BACKUP_PROTOCOL, _OLD_NODES)
    spec, permissions = context.command[0], context.session.permissions
    if spec.keys:
        return slot_of(arguments[2])
    if permissions is not None and not permissions.may_read_all_keys(spec, arguments, ()):
        raise CommandError(_NOT_ALL_KEYS)
    return slot_argument(arguments[2])


def require_current(context: Context) -> None:
    """Raises CommandError on a replica without a link."""
    link = context.server.primary.status()
    if link is not None and not link.is_up:
        raise CommandError(f"NOMASTERLINK {OUTDATED_REPLICA}")


@command(
    "BACKUP-OPEN", container="meridian", arity=3, flags=_READING, group=Group.SERVER,
    since="0.1.0", summary="Pins the data of a server, or of a slot's partition, for a backup.",
    complexity="O(N) for N records in memtables", categories=_CATEGORIES, arguments=[_SLOT],
)  # fmt: skip
def backup_open(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN BACKUP-OPEN slot."""
    checked_slot(context, arguments)
    require_current(context)
    return Later(partial(context.server.backups.open, context.session, context.database.log))


@command(
    "BACKUP-READ", container="meridian", arity=-5, flags=_READING, group=Group.SERVER,
    since="0.1.0", summary="Returns the next block of records of a backup.", complexity="O(1)",
    categories=_CATEGORIES,
    arguments=[
        _SLOT, Argument("id", "integer"), Argument("number", "integer"),
        Argument("drafts", "pure-token", "DRAFTS", optional=True),
    ],
)  # fmt: skip
def backup_read(context: Context, arguments: list[bytes]) -> Slices:
    """MERIDIAN BACKUP-READ slot id number [DRAFTS]."""
    checked_slot(context, arguments)
    identifier, number = map(integer_argument, arguments[3:5])
    options = [option.upper() for option in arguments[5:]]
    if options not in ([], [b"DRAFTS"]):
        raise CommandError(SYNTAX)
    return Slices(context.server.backups.read(identifier, number, with_drafts=bool(options)))


@command(
    "RESTORE-ELEMENTS", container="meridian", arity=-4, flags=_WRITING, group=Group.SERVER,
    since="0.1.0", summary="Writes elements of a key from a backup, before RESTORE-KEY.",
    complexity="O(N) for N elements", keys=[_RESTORED], categories=_CATEGORIES,
    arguments=[KEY, _DRAFT, _ELEMENTS],
)  # fmt: skip
def restore_elements(context: Context, arguments: list[bytes]) -> Reply:
    """MERIDIAN RESTORE-ELEMENTS key draft [suffix payload ...]; draft 0 begins a new one."""
    key, draft, elements = arguments[2], _draft(arguments[3]), _elements(arguments[4:])
    context.keyspace.check_length(key)
    if not draft:
        draft = _new_version(context)
        marker = draft_marker(draft, context.now_ms + _DRAFT_LIFE_MS)
        context.database.batch.put(_marker_key(context, key, draft), marker)
        context.database.emptied_id = None
    elif not _has_draft(context, key, draft):
        raise CommandError(_NO_DRAFT)
    _write(context, key, draft, elements)
    return integer(draft)


@command(
    "RESTORE-KEY", container="meridian", arity=-5, flags=_WRITING, group=Group.SERVER,
    since="0.1.0", summary="Sets a key to a record from a backup.",
    complexity="O(N) for N elements", keys=[_RESTORED], categories=_CATEGORIES,
    arguments=[KEY, _DRAFT, Argument("record"), _ELEMENTS], event="restore",
)  # fmt: skip
def restore_key(context: Context, arguments: list[bytes]) -> Reply:
    """MERIDIAN RESTORE-KEY key draft record [suffix payload ...]; 0 if the key has expired."""
    key, draft, record = arguments[2], _draft(arguments[3]), arguments[4]
    database, elements, generation = context.database, _elements(arguments[5:]), 0
    context.keyspace.check_length(key)
    if record and record[0] & HAS_GENERATION and (draft or elements):
        generation = draft or _new_version(context)
    elif draft or elements or not record or record[0] & HAS_GENERATION:
        raise CommandError(_BAD_RECORD)
    live, old = _value(context, record, generation), database.peek(key)
    is_expired = not is_living(live, context.now_ms)
    has_draft = draft and _has_draft(context, key, draft)
    if draft and not (has_draft or is_expired):
        if isinstance(old, Entry) and old.generation == draft:
            return ONE  # the command was repeated
        raise CommandError(_NO_DRAFT)
    if isinstance(live, Entry) and isinstance(live.value, Unloaded) and not is_expired:
        if live.kind == Kind.STREAM and is_group_removal(live.value.summary.removals):
            context.require_protocol(GROUP_REMOVAL_PROTOCOL, _OLD_STREAM_NODES)
        prefix = element_prefix(database.storage_key(key), draft) if draft else b""
        steps = _checking(context.keyspace.state.store, database, prefix, live.value, elements)
        compute(context, arguments, (), sys.maxsize if draft else len(elements), steps)
    if has_draft:
        _write(context, key, draft, [(DRAFT_MARKER, None)])
    if is_expired:
        context.effects.delete(database, key)
        return ZERO
    if elements:
        _write(context, key, generation, elements)
    context.effects.put(database, key, live, generation)
    return ONE


def _draft(text: bytes) -> int:
    return bounded_integer_argument(text, 0, INT64_MAX, SYNTAX)


def _elements(arguments: list[bytes]) -> list[Element]:
    suffixes = arguments[::2]
    if len(arguments) % 2 or (suffixes and min(suffixes)[:1] <= DRAFT_MARKER):
        raise CommandError(SYNTAX)
    if max(map(len, suffixes), default=0) > _SUFFIX_BYTES_MAX:
        raise CommandError(SYNTAX)
    return list(zip(suffixes, arguments[1::2], strict=True))


def _value(context: Context, record: bytes, generation: int) -> Live:
    try:
        if generation:
            decoded = decode_record(record)
            record = encode_record(attrs.evolve(decoded, generation=generation, vector=()))
        return checked_value(record, context.keyspace.state.collections)
    except CorruptionError as error:
        raise CommandError(f"{_BAD_RECORD}: {error.detail}") from None


def _checking(
    store: Store, database: Database, prefix: bytes, unloaded: Unloaded, last: list[Element]
) -> Steps[None]:
    """Checks the elements of the draft with this prefix, if there is one, and the last ones."""
    records = iter(sorted(dict(element_records(prefix, last, 0)).items()))
    if prefix:
        start = prefix + ALL_ELEMENTS[0]
        while store.prepare_scan(start):
            yield
        earlier = store.scan(start, prefix + _AFTER_SUFFIXES, database.unapplied())
        records = merge_newest([records, earlier])
    check, skipped = ElementCheck(unloaded), len(prefix)
    length = slice_length(unloaded.count, unloaded.content_bytes)
    while True:
        part = list(islice(records, length))
        try:
            check.add([(key[skipped:], record[HEADER_BYTES:]) for key, record in part])
            if not part:
                return check.finish()
        except CorruptionError as error:
            raise CommandError(f"{_BAD_RECORD}: {error.detail}") from None
        yield


def _new_version(context: Context) -> int:
    context.keyspace.state.version += 1
    return context.keyspace.state.version


def _marker_key(context: Context, key: bytes, draft: int) -> bytes:
    return element_prefix(context.database.storage_key(key), draft) + DRAFT_MARKER


def _has_draft(context: Context, key: bytes, draft: int) -> bool:
    """Returns whether a restore has begun this draft of the key and has not finished it.

    A marker does not prove that: commands such as COPY write markers too, which remain for a
    while after the command.
    """
    marker, live = _marker_key(context, key, draft), context.database.peek(key)
    is_in_use = isinstance(live, Entry) and live.generation == draft
    if is_in_use or context.keyspace.large.drafts.get(marker) is not None:
        return False
    record = context.database.newest_record(marker)
    return record is not None and not is_tombstone(record)


def _write(
    context: Context, key: bytes, generation: int, elements: Sequence[ChangedElement]
) -> None:
    database, state = context.database, context.keyspace.state
    prefix = element_prefix(database.storage_key(key), generation)
    records = element_records(prefix, elements, _new_version(context))
    database.batch.entries += records
    state.long_bytes += sum([len(suffix) + len(record) for suffix, record in records])
