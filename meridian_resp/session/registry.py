"""The command registry: one record per command.

The arity check, COMMAND and its subcommands, ACL categories, key extraction for routing, the rules
of MULTI and `docs/commands.md` are derived from the `CommandSpec`. handlers.py adds the function
that executes the command.

The structure follows `src/commands/*.json` of Redis 7; the texts are our own.
"""

import enum
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Generic, TypeVar

import attrs

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change

    #: Returns the names of the keyspace notifications for a change. It is called with the
    #: arguments of the command, the key and the change.
    Events = Callable[[list[bytes], bytes, Change], tuple[str, ...]]


class Flag(enum.Flag):
    """Command flags. COMMAND returns their names in lower case, in this order."""

    WRITE = enum.auto()
    READONLY = enum.auto()
    DENYOOM = enum.auto()
    MODULE = enum.auto()
    ADMIN = enum.auto()
    PUBSUB = enum.auto()
    NOSCRIPT = enum.auto()
    BLOCKING = enum.auto()
    LOADING = enum.auto()
    STALE = enum.auto()
    SKIP_MONITOR = enum.auto()
    SKIP_SLOWLOG = enum.auto()
    ASKING = enum.auto()
    FAST = enum.auto()
    NO_AUTH = enum.auto()
    MAY_REPLICATE = enum.auto()
    NO_MANDATORY_KEYS = enum.auto()
    PROTECTED = enum.auto()
    NO_ASYNC_LOADING = enum.auto()
    NO_MULTI = enum.auto()
    MOVABLEKEYS = enum.auto()
    ALLOW_BUSY = enum.auto()
    #: Not shown by COMMAND: the command may run long, so it is always timed individually for
    #: SLOWLOG.
    LONG = enum.auto()
    #: Not shown by COMMAND: the command runs scripts, which report to SLOWLOG and LATENCY by
    #: themselves.
    SCRIPT = enum.auto()


#: Flags that COMMAND does not show.
UNPRINTED: Final = Flag.LONG | Flag.SCRIPT | Flag.PROTECTED | Flag.MAY_REPLICATE
#: Flags of commands that may change data, directly or through a script.
WRITING: Final = Flag.WRITE | Flag.MAY_REPLICATE


NO_FLAGS: Final = Flag(0)


class Group(enum.Enum):
    """The group of a command in COMMAND DOCS."""

    GENERIC = "generic"
    STRING = "string"
    LIST = "list"
    SET = "set"
    SORTED_SET = "sorted-set"
    HASH = "hash"
    STREAM = "stream"
    BITMAP = "bitmap"
    HYPERLOGLOG = "hyperloglog"
    GEO = "geo"
    JSON = "json"
    SEARCH = "search"
    PUBSUB = "pubsub"
    TRANSACTIONS = "transactions"
    CONNECTION = "connection"
    SERVER = "server"
    SCRIPTING = "scripting"
    CLUSTER = "cluster"


@attrs.frozen
class Keys:
    """A key specification: which arguments are keys.

    `flags` are the flags of Redis (`RW`, `RO`, `OW`, `RM`, `access`, `update`, ...). The keys
    begin at the argument index `first`, or after the word `keyword`, which is searched from
    `keyword_from` on.

    Usually the keys are a range. `last` is the offset of the last key from the first; a negative
    value counts from the end of the arguments. `step` and `limit` are `keystep` and `limit` of a
    key specification in Redis.

    `count_at` is for commands with a `numkeys` argument. That argument is at the index
    `first + count_at`, and the keys follow it.

    `search` is for keys that no such rule describes. It returns the indexes of the keys. COMMAND
    shows these specifications as unknown, unless `keyword` or `first` describes the usual calls.
    """

    flags: tuple[str, ...]
    first: int = 1
    last: int = 0
    step: int = 1
    limit: int = 0
    keyword: str | None = None
    keyword_from: int = 0
    count_at: int | None = None
    notes: str | None = None
    search: Callable[[list[bytes]], list[int]] | None = None

    @property
    def is_unknown(self) -> bool:
        return self.search is not None and self.keyword is None and self.first == 1


@attrs.frozen
class Argument:
    """A node of the argument tree in COMMAND DOCS.

    `type` is one of string, integer, double, key, pattern, unix-time, pure-token, oneof, block.
    """

    name: str
    type: str = "string"
    token: str | None = None
    optional: bool = False
    multiple: bool = False
    multiple_token: bool = False
    key_spec_index: int | None = None
    since: str | None = None
    deprecated_since: str | None = None
    arguments: tuple[Argument, ...] = ()


@attrs.frozen(eq=False)
class CommandSpec:
    """The definition of a command or subcommand.

    `arity` includes the name (and the subcommand); negative means "at least". `name` is in lower
    case. For a subcommand it is only its own word, and `full_name` is `container|word`.
    `documentation_flags` (`deprecated`, `syscmd`), `deprecated_since` and `replaced_by` are shown
    by COMMAND DOCS. `event` is the keyspace notification of the command's changes, except for
    deletions and changes of the expiry. If `event` is a function, it returns the notifications for
    all kinds of change.
    """

    name: str
    arity: int
    flags: Flag
    group: Group
    since: str
    summary: str
    complexity: str
    keys: tuple[Keys, ...] = ()
    categories: tuple[str, ...] = ()
    arguments: tuple[Argument, ...] = ()
    history: tuple[tuple[str, str], ...] = ()
    tips: tuple[str, ...] = ()
    subcommands: tuple[CommandSpec, ...] = ()
    container: str | None = None
    documentation_flags: tuple[str, ...] = ()
    deprecated_since: str | None = None
    replaced_by: str | None = None
    event: str | Events = ""

    @property
    def full_name(self) -> str:
        """`config|get` for a subcommand, otherwise the name."""
        return f"{self.container}|{self.name}" if self.container else self.name

    @property
    def has_one_key(self) -> bool:
        """Whether the first argument is the only key."""
        keys = self.keys
        return len(keys) == 1 and keys[0] == Keys(keys[0].flags, notes=keys[0].notes)

    def accepts(self, count: int) -> bool:
        """Returns whether the arity allows `count` arguments, including the name."""
        return count == self.arity if self.arity >= 0 else count >= -self.arity


#: ACL categories in the order of Redis.
CATEGORY_ORDER: Final = (
    "@keyspace", "@read", "@write", "@set", "@sortedset", "@list", "@hash", "@string",
    "@bitmap", "@hyperloglog", "@geo", "@stream", "@pubsub", "@admin", "@fast", "@slow",
    "@blocking", "@dangerous", "@connection", "@transaction", "@scripting", "@json",
    "@search",
)  # fmt: skip


def all_categories(flags: Flag, declared: Sequence[str]) -> tuple[str, ...]:
    """Returns the ACL categories, including those implied by flags, in Redis' order."""
    found = set(declared)
    if Flag.WRITE in flags:
        found.add("@write")
    if Flag.READONLY in flags and "@scripting" not in found:
        found.add("@read")
    if Flag.ADMIN in flags:
        found |= {"@admin", "@dangerous"}
    if Flag.PUBSUB in flags:
        found.add("@pubsub")
    if Flag.BLOCKING in flags:
        found.add("@blocking")
    found.add("@fast" if Flag.FAST in flags else "@slow")
    return tuple(name for name in CATEGORY_ORDER if name in found)


S_co = TypeVar("S_co", bound=CommandSpec, covariant=True)


class CommandTable(Generic[S_co]):  # noqa: UP046 - the new syntax would infer invariance
    """All commands by lower-case name. Subcommands are in their containers."""

    def __init__(self, specs: Sequence[S_co]) -> None:
        inner: dict[str, list[S_co]] = {}
        for spec in specs:
            if spec.container is not None:
                inner.setdefault(spec.container, []).append(spec)
        self.by_name: dict[str, S_co] = {}
        for spec in specs:
            if spec.container is None:
                assert spec.name not in self.by_name, f"two records for {spec.name}"
                children = tuple(inner.pop(spec.name, ()))
                self.by_name[spec.name] = attrs.evolve(spec, subcommands=children)
        assert not inner, f"sub-commands without a container: {sorted(inner)}"
        #: All commands by their names before `rename`, including the disabled ones.
        self.originals = dict(self.by_name)
        #: The present name of each of them; empty if it is disabled.
        self.names = {name: name.encode("latin-1").upper() for name in self.by_name}

    def rename(self, old: bytes, new: bytes) -> None:
        """Renames a command, or disables it if `new` is empty.

        The `CommandSpec` keeps the original name, which errors and statistics show, as in Redis.

        Raises:
            ValueError: there is no such command, or the new name is taken.
        """
        name, wanted = old.decode("latin-1").lower(), new.decode("latin-1").lower()
        if name not in self.by_name:
            raise ValueError(f"there is no command {name}")
        if wanted in self.by_name:
            raise ValueError(f"{name} can't be renamed to {wanted}: this command already exists")
        spec = self.by_name.pop(name)
        self.names[spec.name] = new
        if wanted:
            self.by_name[wanted] = spec

    def find(self, name: bytes) -> S_co | None:
        """Returns the command with this name in any case, or None."""
        return self.by_name.get(name.decode("latin-1").lower())

    def find_subcommand(self, spec: CommandSpec, word: bytes) -> CommandSpec | None:
        """Returns the subcommand of a container with this name in any case, or None."""
        wanted = word.decode("latin-1").lower()
        return next((child for child in spec.subcommands if child.name == wanted), None)
