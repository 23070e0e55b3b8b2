"""DUMP and RESTORE."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import expiry_argument, integer_argument
from meridian_resp.commands.declarations import KEY, OVERWRITE, READ, integer, word
from meridian_resp.commands.long_work import compute, compute_draft, earlier_jobs
from meridian_resp.commands.reading import read
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.pages import PagedString
from meridian_resp.keyspace.values import Entry, Live
from meridian_resp.protocol.replies import OK, Reply, bulk
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.transfer.payloads import PayloadReader, write_payload
from meridian_resp.types.hashes.expiry import check_protocol
from meridian_resp.types.json.work import check_json_protocol
from meridian_resp.types.streams.adding import check_creation

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import Collection
    from meridian_resp.keyspace.jobs import Job
    from meridian_resp.session.context import Context

COMPLEXITY: Final = "O(N) where N is the size of the value."
#: The checksum of this many bytes takes as long as encoding an element.
_BYTES_PER_ELEMENT: Final = 256
_OVERTAKEN: Final = "TRYAGAIN A later RESTORE of this key has finished first; nothing was done"
_RESTORE_ARGUMENTS: Final = (
    KEY, integer("ttl"), Argument("serialized-value", "string"),
    word("replace", optional=True, since="3.0.0"),
    word("absttl", optional=True, since="5.0.0"),
    Argument("seconds", "integer", "IDLETIME", optional=True, since="5.0.0"),
    Argument("frequency", "integer", "FREQ", optional=True, since="5.0.0"),
)  # fmt: skip
_RESTORE_HISTORY: Final = (
    ("3.0.0", "First version with `REPLACE`."),
    ("5.0.0", "First version with `ABSTTL`."),
    ("5.0.0", "First version with `IDLETIME` and `FREQ`."),
)


@command(
    "DUMP", arity=2, flags=Flag.READONLY, group=Group.GENERIC, since="2.6.0",
    summary="Returns the value of a key as a payload for RESTORE.", complexity=COMPLEXITY,
    keys=[READ], categories=["@keyspace"], arguments=[KEY], tips=["nondeterministic_output"],
)  # fmt: skip
def dump(context: Context, arguments: list[bytes]) -> Reply:
    """DUMP key."""
    key = arguments[1]
    live = read(context, key)
    if live is None:
        return None
    value = context.database.value_of(key, live)
    return bulk(compute(context, arguments, [key], encoding_work(value), write_payload(value)))


def encoding_work(value: bytes | Collection) -> int:
    """Returns the cost of `write_payload`, as a number of elements."""
    if isinstance(value, bytes):
        return len(value) // _BYTES_PER_ELEMENT
    if isinstance(value, PagedString):
        return value.length // _BYTES_PER_ELEMENT
    return len(value) + value.content_bytes // _BYTES_PER_ELEMENT


@command(
    "RESTORE", arity=-4, flags=Flag.WRITE | Flag.DENYOOM, group=Group.GENERIC, since="2.6.0",
    summary="Creates a key from a payload of DUMP.", complexity=COMPLEXITY,
    keys=[OVERWRITE], categories=["@keyspace", "@dangerous"],
    arguments=_RESTORE_ARGUMENTS, history=_RESTORE_HISTORY, event="restore",
)  # fmt: skip
@command(
    "RESTORE-ASKING", arity=-4, flags=Flag.WRITE | Flag.DENYOOM | Flag.ASKING, group=Group.SERVER,
    since="3.0.0", summary="RESTORE, as MIGRATE on a node of a cluster sends it.",
    complexity=COMPLEXITY, keys=[OVERWRITE], categories=["@keyspace", "@dangerous"],
    arguments=_RESTORE_ARGUMENTS, history=_RESTORE_HISTORY, documentation_flags=["syscmd"],
    event="restore",
)  # fmt: skip
def restore(context: Context, arguments: list[bytes]) -> Reply:
    """RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]."""
    key, ttl, payload = arguments[1:4]
    database, now_ms, options = (
        context.database,
        context.keyspace.state.now_ms,
        _options(arguments[4:]),
    )
    if database.get(key) is not None and b"REPLACE" not in options:
        raise CommandError("BUSYKEY Target key name already exists.")
    expire_at_ms = integer_argument(ttl)
    if expire_at_ms < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    if expire_at_ms and b"ABSTTL" not in options:
        expire_at_ms = expiry_argument(ttl, unit_ms=1, base_ms=context.now_ms, name="restore")
    context.keyspace.check_length(key)
    earlier = _earlier_restores(context, key)
    reader, draft = PayloadReader(payload, context.settings.value_size_max_bytes), 0
    live: Live
    if reader.is_string:
        text = compute(context, arguments, (), len(payload), reader.read_string())
        live = Entry(Kind.STRING, text, expire_at_ms) if expire_at_ms else text
    else:
        steps = reader.read_collection()
        value, draft = compute_draft(context, arguments, key, (), len(payload), steps)
        if value.kind == Kind.STREAM:
            check_creation(context)
        if value.kind == Kind.JSON:
            check_json_protocol(context)
        if value.expiring:
            check_protocol(context)
        live = Entry(value.kind, value, expire_at_ms)
    if 0 < expire_at_ms <= now_ms:
        context.effects.delete(database, key)
    else:
        context.effects.put(database, key, live, draft)
    # A client that timed out has probably sent this command as its retry. If that client is
    # MIGRATE, it now deletes its key, so the older value must not replace this one.
    for job in earlier:
        job.refuse(_OVERTAKEN)
    return OK


def _earlier_restores(context: Context, key: bytes) -> list[Job]:
    """Returns the jobs of the unfinished RESTOREs of a key that began before this one."""
    return [
        job
        for arguments, job in earlier_jobs(context)
        if key in arguments[1:2]
        and (spec := context.commands.find(arguments[0])) is not None
        and spec.name in ("restore", "restore-asking")
    ]


def _options(words: list[bytes]) -> set[bytes]:
    """Returns the names of the options. IDLETIME and FREQ are validated, but ignored."""
    names: set[bytes] = set()
    remaining = iter(words)
    for name in map(bytes.upper, remaining):
        names.add(name)
        if name in (b"REPLACE", b"ABSTTL"):
            continue
        text = next(remaining, None)
        if text is None or name not in (b"IDLETIME", b"FREQ") or {b"IDLETIME", b"FREQ"} <= names:
            raise CommandError(SYNTAX)
        number = integer_argument(text)
        if name == b"FREQ" and not 0 <= number <= 255:
            raise CommandError("ERR Invalid FREQ value, must be >= 0 and <= 255")
        if number < 0:
            raise CommandError("ERR Invalid IDLETIME value, must be >= 0")
    return names
