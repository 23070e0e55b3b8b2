"""OBJECT: how a value is stored.

Meridian has one representation of strings. ENCODING and REFCOUNT return what Redis returns for the
same value after SET, because programs and tests compare it. In Redis, strings made by APPEND or
SETRANGE are always `raw`; here they are not.
"""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.declarations import KEY
from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.commands.reading import look_up
from meridian_resp.config.choices import EvictionPolicy
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.collection import Collection
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.on_disk import Need
from meridian_resp.keyspace.watches import key_version
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.protocol.replies import ONE, Reply, bulk
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Flag, Group, Keys

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.session.context import Context

SUBJECT: Final = Keys(("RO",), first=2)
VARYING: Final = ("nondeterministic_output",)
#: Longest string that Redis keeps in one allocation with its header.
EMBEDDED_BYTES_MAX: Final = 44
#: Redis shares the objects of the integers below this one, and reports a fixed refcount.
SHARED_INTEGERS: Final = 10_000
SHARED_REFERENCES: Final = 2**31 - 1
NO_FREQUENCY: Final = (
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that "
    "when switching between policies at runtime LRU and LFU data will take some time to adjust."
)
NO_FREQUENCY_WITH_LFU: Final = (
    "ERR access frequency is not tracked: in Meridian, the LFU policies use approximate LRU"
)
HELP: Final = (
    ("ENCODING <key>", "The representation that Redis would choose for the value."),
    ("FREQ <key>", "Return an error, because access frequency is not tracked."),
    ("IDLETIME <key>", "Seconds since the key was last written."),
    ("REFCOUNT <key>", "The reference count that Redis would report."),
)


@command(
    "OBJECT", arity=-2, group=Group.GENERIC, since="2.2.3",
    summary="A container for commands that show how a value is stored.",
    complexity="Depends on the subcommand.",
)  # fmt: skip
def object_container(context: Context, arguments: list[bytes]) -> Reply:
    """Refuses an unknown subcommand of OBJECT."""
    refuse_subcommand("OBJECT", arguments)


@command(
    "ENCODING", container="object", arity=3, flags=Flag.READONLY, group=Group.GENERIC,
    since="2.2.3", summary="Returns the representation that Redis would choose for the value.",
    complexity="O(1)", keys=[SUBJECT], categories=["@keyspace"], arguments=[KEY], tips=VARYING,
)  # fmt: skip
def object_encoding(context: Context, arguments: list[bytes]) -> Reply:
    """OBJECT ENCODING key."""
    live = look_up(context, arguments[2])
    if live is None:
        return None
    if not isinstance(live, bytes) and live.kind == Kind.PAGED_STRING:
        return bulk(b"raw")  # opening it would load all pages
    value = context.database.value_of(arguments[2], live, Need.FEW_ELEMENTS)
    return bulk(encoding_of(value, context.settings).encode())


def encoding_of(value: bytes | Collection, settings: Settings) -> str:
    """The name that Redis gives to its representation of a value."""
    if not isinstance(value, bytes):
        return value.encoding(settings)
    if parse_int64(value) is not None:
        return "int"
    return "embstr" if len(value) <= EMBEDDED_BYTES_MAX else "raw"


@command(
    "REFCOUNT", container="object", arity=3, flags=Flag.READONLY, group=Group.GENERIC,
    since="2.2.3", summary="Returns the reference count that Redis would report: 2147483647 for"
    " the integers 0 to 9999, otherwise 1.",
    complexity="O(1)", keys=[SUBJECT], categories=["@keyspace"], arguments=[KEY], tips=VARYING,
)  # fmt: skip
def object_refcount(context: Context, arguments: list[bytes]) -> Reply:
    """OBJECT REFCOUNT key."""
    live = look_up(context, arguments[2])
    if live is None:
        return None
    value = live if isinstance(live, bytes) else live.value
    number = parse_int64(value) if isinstance(value, bytes) else None
    is_shared = number is not None and 0 <= number < SHARED_INTEGERS
    return integer_reply(SHARED_REFERENCES) if is_shared else ONE


@command(
    "IDLETIME", container="object", arity=3, flags=Flag.READONLY, group=Group.GENERIC,
    since="2.2.3", summary="Returns the seconds since the key was last written. Reads do not"
    " reset this time.",
    complexity="O(1)", keys=[SUBJECT], categories=["@keyspace"], arguments=[KEY], tips=VARYING,
)  # fmt: skip
def object_idletime(context: Context, arguments: list[bytes]) -> Reply:
    """OBJECT IDLETIME key."""
    if look_up(context, arguments[2]) is None:
        return None
    # The upper 48 bits of a version are Unix milliseconds.
    written_at_ms = key_version(context.database, arguments[2]) >> 16
    return integer_reply(max(context.now_ms - written_at_ms, 0) // 1000)


@command(
    "FREQ", container="object", arity=3, flags=Flag.READONLY, group=Group.GENERIC,
    since="4.0.0", summary="Returns an error, because access frequency is not tracked.",
    complexity="O(1)", keys=[SUBJECT], categories=["@keyspace"], arguments=[KEY], tips=VARYING,
)  # fmt: skip
def object_freq(context: Context, arguments: list[bytes]) -> Reply:
    """OBJECT FREQ key."""
    if look_up(context, arguments[2]) is None:
        return None
    policy = context.settings.maxmemory_policy
    is_lfu = policy in (EvictionPolicy.ALLKEYS_LFU, EvictionPolicy.VOLATILE_LFU)
    raise CommandError(NO_FREQUENCY_WITH_LFU if is_lfu else NO_FREQUENCY)


@command(
    "HELP", container="object", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.GENERIC,
    since="6.2.0", summary="Lists the subcommands.", complexity="O(1)",
    categories=["@keyspace"],
)  # fmt: skip
def object_help(context: Context, arguments: list[bytes]) -> Reply:
    """OBJECT HELP."""
    return help_reply("OBJECT", HELP)
