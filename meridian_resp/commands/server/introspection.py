"""COMMAND: descriptions of the commands, built from their `CommandSpec`s."""

from collections.abc import Iterator
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.help_lines import help_reply
from meridian_resp.commands.key_extraction import FoundKey, keys_with_flags
from meridian_resp.errors import SYNTAX, CommandError, unknown_subcommand
from meridian_resp.keyspace.glob import matcher
from meridian_resp.protocol.replies import (
    Array,
    Map,
    Reply,
    SetReply,
    array,
    bulk,
    bulks,
    encode,
    integer,
    simple,
    text,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import (
    UNPRINTED,
    Argument,
    CommandSpec,
    CommandTable,
    Flag,
    Group,
    Keys,
)
from meridian_resp.session.reply_limit import check_reply_size, reply_bytes_max

if TYPE_CHECKING:
    from meridian_resp.session.context import Context


ASKING_ABOUT = Flag.LOADING | Flag.STALE
ORDER = ["nondeterministic_output_order"]
NAMES = Argument("command-name", optional=True, multiple=True)

HELP = (
    ("(no subcommand)", "Descriptions of all commands."),
    ("COUNT", "Number of commands."),
    (
        "LIST [FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]",
        "Names of all commands, or of those that match the filter.",
    ),
    ("INFO [<command-name> ...]", "Descriptions of the commands named, or of all."),
    ("DOCS [<command-name> ...]", "Documentation of the commands named, or of all."),
    ("GETKEYS <full-command>", "Keys among the arguments of a command."),
    ("GETKEYSANDFLAGS <full-command>", "The same, with the access flags of each key."),
)


@command(
    "COMMAND", arity=-1, flags=ASKING_ABOUT, group=Group.SERVER, since="2.8.13",
    summary="Descriptions of all commands.",
    complexity="O(N) for N supported commands",
    categories=["@connection"], tips=ORDER,
)  # fmt: skip
def command_(context: Context, arguments: list[bytes]) -> Reply:
    """COMMAND."""
    if len(arguments) > 1:
        raise CommandError(unknown_subcommand("COMMAND", arguments[1]))
    return _all_descriptions(context)


@command(
    "COUNT", container="command", arity=2, flags=ASKING_ABOUT, group=Group.SERVER,
    since="2.8.13", summary="Number of commands.", complexity="O(1)",
    categories=["@connection"],
)  # fmt: skip
def command_count(context: Context, arguments: list[bytes]) -> Reply:
    """COMMAND COUNT."""
    return integer(len(context.commands.by_name))


@command(
    "INFO", container="command", arity=-2, flags=ASKING_ABOUT, group=Group.SERVER,
    since="2.8.13", summary="Descriptions of the commands named, or of all.",
    complexity="O(N) for N commands in the reply",
    categories=["@connection"], tips=ORDER,
    history=[("7.0.0", "Without a name it describes all commands.")], arguments=[NAMES],
)  # fmt: skip
def command_info(context: Context, arguments: list[bytes]) -> Reply:
    """COMMAND INFO [name ...]; null for a command that does not exist."""
    if len(arguments) == 2:
        return _all_descriptions(context)
    protocol = context.session.protocol
    found = [find_by_full_name(context.commands, name) for name in arguments[2:]]
    size = sum([len(description(spec, protocol)) for spec in found if spec is not None])
    check_reply_size(size, reply_bytes_max(context))
    return Array([None if spec is None else description(spec, protocol) for spec in found])


@command(
    "DOCS", container="command", arity=-2, flags=ASKING_ABOUT, group=Group.SERVER,
    since="7.0.0", summary="Documentation of the commands named, or of all.",
    complexity="O(N) for N commands in the reply",
    categories=["@connection"], tips=ORDER, arguments=[NAMES],
)  # fmt: skip
def command_docs(context: Context, arguments: list[bytes]) -> Reply:
    """COMMAND DOCS [name ...]; commands that do not exist are left out."""
    if len(arguments) == 2:
        found = list(context.commands.by_name.values())
    else:
        named = [find_by_full_name(context.commands, name) for name in arguments[2:]]
        found = [spec for spec in named if spec is not None]
    protocol = context.session.protocol
    size = sum([len(documentation(spec, protocol)) for spec in found])
    check_reply_size(size, reply_bytes_max(context))
    return Map([(text(spec.full_name), documentation(spec, protocol)) for spec in found])


@command(
    "LIST", container="command", arity=-2, flags=ASKING_ABOUT, group=Group.SERVER,
    since="7.0.0", summary="Names of commands.",
    complexity="O(N) for N supported commands",
    categories=["@connection"], tips=ORDER,
    arguments=[
        Argument("filterby", "oneof", token="FILTERBY", optional=True, arguments=(
            Argument("module-name", token="MODULE"),
            Argument("category", token="ACLCAT"),
            Argument("pattern", "pattern", token="PATTERN"),
        )),
    ],
)  # fmt: skip
def command_list(context: Context, arguments: list[bytes]) -> Reply:
    """COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]."""
    names: Iterator[str]
    every = all_with_subcommands(context.commands)
    if len(arguments) == 2:
        names = (spec.full_name for spec in every)
    elif len(arguments) != 5 or arguments[2].upper() != b"FILTERBY":
        raise CommandError(SYNTAX)
    else:
        names = _filtered(every, arguments[3].upper(), arguments[4].decode("latin-1"))
    return bulks([name.encode() for name in names])


def _filtered(specs: Iterator[CommandSpec], kind: bytes, wanted: str) -> Iterator[str]:
    """Names of the commands that match one filter. Raises CommandError."""
    if kind == b"MODULE":
        # There are no modules, so no command belongs to one.
        return iter(())
    if kind == b"ACLCAT":
        category = "@" + wanted.lower()
        return (spec.full_name for spec in specs if category in spec.categories)
    if kind == b"PATTERN":
        is_wanted = matcher(wanted.lower().encode("latin-1"))
        return (spec.full_name for spec in specs if is_wanted(spec.full_name.encode()))
    raise CommandError(SYNTAX)


@command(
    "GETKEYS", container="command", arity=-4, flags=ASKING_ABOUT, group=Group.SERVER,
    since="2.8.13", summary="Keys among the arguments of a command.",
    complexity="O(N) for N arguments",
    categories=["@connection"],
)  # fmt: skip
def command_getkeys(context: Context, arguments: list[bytes]) -> Reply:
    """COMMAND GETKEYS command [argument ...]."""
    return bulks([found.key for found in _found_keys(context, arguments[2:])])


@command(
    "GETKEYSANDFLAGS", container="command", arity=-4, flags=ASKING_ABOUT, group=Group.SERVER,
    since="7.0.0", summary="Keys among the arguments of a command, with their access flags.",
    complexity="O(N) for N arguments",
    categories=["@connection"],
)  # fmt: skip
def command_getkeysandflags(context: Context, arguments: list[bytes]) -> Reply:
    """COMMAND GETKEYSANDFLAGS command [argument ...]."""
    found = _found_keys(context, arguments[2:])
    return Array([Array([bulk(one.key), flag_set(ordered_key_flags(one.flags))]) for one in found])


@command(
    "HELP", container="command", arity=2, flags=ASKING_ABOUT, group=Group.SERVER,
    since="5.0.0", summary="Lists the subcommands.", complexity="O(1)",
    categories=["@connection"],
)  # fmt: skip
def command_help(context: Context, arguments: list[bytes]) -> Reply:
    """COMMAND HELP."""
    return help_reply("COMMAND", HELP)


def find_by_full_name(table: CommandTable[CommandSpec], name: bytes) -> CommandSpec | None:
    """The command of that name, or the subcommand of a name like `config|get`."""
    container, bar, word = name.partition(b"|")
    spec = table.find(container)
    if spec is None or not bar:
        return spec
    return table.find_subcommand(spec, word)


def all_with_subcommands(table: CommandTable[CommandSpec]) -> Iterator[CommandSpec]:
    """Every command, each followed by its subcommands."""
    for spec in table.by_name.values():
        yield spec
        yield from spec.subcommands


def _all_descriptions(context: Context) -> bytes:
    protocol = context.session.protocol
    return array([description(spec, protocol) for spec in context.commands.by_name.values()])


def _found_keys(context: Context, call: list[bytes]) -> list[FoundKey]:
    """Returns the keys of a command without executing it. Raises CommandError."""
    spec = context.commands.find(call[0])
    if spec is not None and spec.subcommands and len(call) > 1:
        spec = context.commands.find_subcommand(spec, call[1])
    if spec is None:
        raise CommandError("ERR Invalid command specified")
    if not spec.accepts(len(call)):
        refusal = "ERR Invalid number of arguments specified for command"
        raise CommandError(refusal if spec.keys else "ERR The command has no key arguments")
    return keys_with_flags(spec, call)


#: Cache size: enough for the replies of all commands in both protocol versions.
_KEPT_MAX: Final = 4096

#: Flags of key specifications in the order in which Redis prints them.
KEY_FLAG_ORDER: Final = (
    "RO", "RW", "OW", "RM", "access", "update", "insert", "delete", "not_key", "incomplete",
    "variable_flags",
)  # fmt: skip


@lru_cache(_KEPT_MAX)
def description(spec: CommandSpec, protocol: int) -> bytes:
    """Returns the encoded reply of COMMAND INFO for one command."""
    return encode(_description(spec), protocol)


@lru_cache(_KEPT_MAX)
def documentation(spec: CommandSpec, protocol: int) -> bytes:
    """Returns the encoded reply of COMMAND DOCS for one command."""
    return encode(_documentation(spec), protocol)


def printed_flags(flags: Flag) -> list[str]:
    """Names of the flags that COMMAND prints, in Redis' order."""
    return [(flag.name or "").lower() for flag in Flag if flag in flags and flag not in UNPRINTED]


def first_last_step(spec: CommandSpec) -> tuple[int, int, int]:
    """Returns the legacy key positions: first index, last index and step.

    The last is negative when counted from the end. All are 0 if the keys do not form one
    range; then clients must ask COMMAND GETKEYS.
    """
    ranges = [
        keys
        for keys in spec.keys
        if keys.keyword is None and keys.count_at is None and not keys.is_unknown
    ]
    if len(spec.keys) == 1 and ranges:
        only = ranges[0]
        return only.first, only.last + only.first if only.last >= 0 else only.last, only.step
    first = last = 0
    for keys in ranges:
        if keys.step != 1 or (last and last != keys.first - 1):
            continue
        first = first or keys.first
        last = keys.last + keys.first if keys.last >= 0 else keys.last
    return first, last, int(first > 0)


def flag_set(names: list[str]) -> Reply:
    """Flags as a set of simple strings."""
    return SetReply([simple(name) for name in names])


def ordered_key_flags(flags: tuple[str, ...]) -> list[str]:
    """Flags of a key specification in Redis' order."""
    return sorted(flags, key=KEY_FLAG_ORDER.index)


def _description(spec: CommandSpec) -> Reply:
    children: Reply = SetReply([])
    if spec.subcommands:
        children = Array([_description(child) for child in spec.subcommands])
    return Array([
        text(spec.full_name),
        integer(spec.arity),
        flag_set(printed_flags(spec.flags)),
        *[integer(number) for number in first_last_step(spec)],
        flag_set(list(spec.categories)),
        SetReply([text(tip) for tip in spec.tips]),
        SetReply([_key_specification(keys) for keys in spec.keys]),
        children,
    ])  # fmt: skip


def _key_specification(keys: Keys) -> Reply:
    pairs: list[tuple[Reply, Reply]] = []
    if keys.notes is not None:
        pairs.append((text("notes"), text(keys.notes)))
    pairs.append((text("flags"), flag_set(ordered_key_flags(keys.flags))))
    if keys.is_unknown:
        unknown = _search("unknown", [])
        return Map([*pairs, (text("begin_search"), unknown), (text("find_keys"), unknown)])
    if keys.keyword is None:
        begin = _search("index", [("index", integer(keys.first))])
    else:
        begin = _search("keyword", [
            ("keyword", text(keys.keyword)), ("startfrom", integer(keys.keyword_from)),
        ])  # fmt: skip
    if keys.count_at is None:
        find = _search("range", [
            ("lastkey", integer(keys.last)),
            ("keystep", integer(keys.step)),
            ("limit", integer(keys.limit)),
        ])  # fmt: skip
    else:
        find = _search("keynum", [
            ("keynumidx", integer(keys.count_at)),
            ("firstkey", integer(keys.count_at + 1)),
            ("keystep", integer(keys.step)),
        ])  # fmt: skip
    pairs += [(text("begin_search"), begin), (text("find_keys"), find)]
    return Map(pairs)


def _search(kind: str, details: list[tuple[str, bytes]]) -> Reply:
    return Map([
        (text("type"), text(kind)),
        (text("spec"), Map([(text(name), value) for name, value in details])),
    ])  # fmt: skip


def _documentation(spec: CommandSpec) -> Map:
    pairs: list[tuple[Reply, Reply]] = [
        (text("summary"), text(spec.summary)),
        (text("since"), text(spec.since)),
        (text("group"), text(spec.group.value)),
    ]
    if spec.complexity:
        pairs.append((text("complexity"), text(spec.complexity)))
    if spec.documentation_flags:
        pairs.append((text("doc_flags"), flag_set(list(spec.documentation_flags))))
    if spec.deprecated_since is not None:
        pairs.append((text("deprecated_since"), text(spec.deprecated_since)))
    if spec.replaced_by is not None:
        pairs.append((text("replaced_by"), text(spec.replaced_by)))
    if spec.history:
        changes = [bulks([since.encode(), change.encode()]) for since, change in spec.history]
        pairs.append((text("history"), SetReply(changes)))
    if spec.arguments:
        pairs.append((text("arguments"), Array([_argument(one) for one in spec.arguments])))
    if spec.subcommands:
        children = [(text(one.full_name), _documentation(one)) for one in spec.subcommands]
        pairs.append((text("subcommands"), Map(list(children))))
    return Map(pairs)


def _argument(argument: Argument) -> Reply:
    pairs: list[tuple[Reply, Reply]] = [
        (text("name"), text(argument.name)),
        (text("type"), text(argument.type)),
    ]
    if argument.key_spec_index is not None:
        pairs.append((text("key_spec_index"), integer(argument.key_spec_index)))
    for name in ("token", "since", "deprecated_since"):
        value: str | None = getattr(argument, name)
        if value is not None:
            pairs.append((text(name), text(value)))
    flags = [
        name for name in ("optional", "multiple", "multiple_token") if getattr(argument, name)
    ]
    if flags:
        pairs.append((text("flags"), flag_set(flags)))
    if argument.arguments:
        inner = Array([_argument(one) for one in argument.arguments])
        pairs.append((text("arguments"), inner))
    return Map(pairs)
