"""What a restricted user may do, in a form that is quick to check.

A session whose user may do everything has no `Permissions`. Rules name commands by their original
names, so `rename-command` does not affect them. They are evaluated when a command is first used,
so a rule for a category also covers the commands that a later version adds to it.
"""

import enum
import functools
import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from meridian_resp.config.users import (
    READ,
    WRITE,
    RuleParser,
    Selector,
    User,
    to_bytes,
    to_text,
)
from meridian_resp.keyspace.glob import Matcher, matcher
from meridian_resp.session.registry import CATEGORY_ORDER, Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.registry import CommandSpec, CommandTable

#: Commands of Redis 7.0 that Meridian lacks. Rules and `rename-command` may name them.
ABSENT_COMMANDS: Final = "failover module|load module|loadex module|unload pfdebug pfselftest"
#: The arguments that are channels. Unsubscribing is always allowed.
_CHANNELS: Final = {
    "publish": slice(1, 2), "spublish": slice(1, 2),
    "subscribe": slice(1, None), "ssubscribe": slice(1, None), "psubscribe": slice(1, None),
}  # fmt: skip
#: Finds at least the patterns whose last star is escaped, or is in an unclosed class.
_LITERAL_STAR: Final = re.compile(r"\\\*\Z|\[")
_CACHED_USERS_MAX: Final = 1024


class Reason(enum.IntEnum):
    """Why access is denied. If selectors have different reasons, the highest is reported."""

    COMMAND = 1
    KEY = 2
    AUTH = 3
    CHANNEL = 4


class Denial(NamedTuple):
    """`subject` is the refused command, key or channel; `place` counts the allowed ones."""

    reason: Reason
    place: int
    subject: bytes


class _Selector:
    """A selector with compiled patterns."""

    def __init__(self, selector: Selector) -> None:
        self._rules = selector.commands
        #: By full name: True, or the first arguments with which a command is allowed.
        self._commands: dict[str, bool | frozenset[bytes]] = {}
        keys, channels = selector.keys, selector.channels
        self.has_all_keys = keys is None
        self.has_all_channels = channels is None
        self.reads_all_keys = keys is None or any(
            one.pattern == "*" and one.access & READ for one in keys
        )
        self._keys = [(one.access, matcher(to_bytes(one.pattern))) for one in keys or ()]
        #: The patterns that end with a star. If one matches a text, it matches all that begin so.
        self._open_ended = [
            entry
            for one, entry in zip(keys or (), self._keys, strict=True)
            if one.pattern.endswith("*") and _LITERAL_STAR.search(one.pattern) is None
        ]
        self._channels = {to_bytes(one): matcher(to_bytes(one)) for one in channels or ()}

    def allowed(self, spec: CommandSpec) -> bool | frozenset[bytes]:
        """Returns True, or the first arguments in lower case with which a command is allowed."""
        name = spec.full_name
        allowed = self._commands.get(name)
        if allowed is None:
            allowed = self._commands[name] = Flag.NO_AUTH in spec.flags or self._evaluate(spec)
        return allowed

    def _evaluate(self, spec: CommandSpec) -> bool | frozenset[bytes]:
        names = {"@all", spec.full_name, spec.container, *spec.categories}
        first_arguments: set[bytes] = set()
        for rule in reversed(self._rules):
            if rule[1:] in names:
                return rule[0] == "+" or frozenset(first_arguments)
            command, _, argument = rule.partition("|")
            if command == f"+{spec.full_name}" and not spec.subcommands:
                first_arguments.add(to_bytes(argument))
        raise AssertionError("the first rule is +@all or -@all")

    def matchers(self, needed: int) -> list[Matcher]:
        return [matches for access, matches in self._keys if access & needed == needed]

    def covers(self, prefix: bytes, needed: int) -> bool:
        """Returns whether one pattern allows all keys that have a prefix."""
        if self.has_all_keys or (needed == READ and self.reads_all_keys):
            return True
        return any(
            access & needed == needed and matches(prefix) for access, matches in self._open_ended
        )

    def allows_channel(self, channel: bytes, *, is_pattern: bool) -> bool:
        if self.has_all_channels or is_pattern:
            return self.has_all_channels or channel in self._channels
        return any(matches(channel) for matches in self._channels.values())

    def find_denial(
        self, spec: CommandSpec, arguments: list[bytes], keys: Iterable[tuple[bytes, int]]
    ) -> Denial | None:
        allowed = self.allowed(spec)
        if allowed is not True and not (
            allowed and len(arguments) > 1 and arguments[1].lower() in allowed
        ):
            return Denial(Reason.COMMAND, 0, spec.full_name.encode())
        for place, (key, needed) in enumerate(() if self.has_all_keys else keys):
            for access, matches in self._keys:
                if access & needed == needed and matches(key):
                    break
            else:
                return Denial(Reason.KEY, place, key)
        if spec.group is Group.PUBSUB and spec.full_name in _CHANNELS:
            for place, channel in enumerate(arguments[_CHANNELS[spec.name]]):
                if not self.allows_channel(channel, is_pattern=spec.name == "psubscribe"):
                    return Denial(Reason.CHANNEL, place, channel)
        return None


class Permissions:
    """The permissions of a user, shared by its sessions.

    Attributes:
        user: the name of the user.
        line: the name and the rules, without passwords; see `parse_permissions`.
    """

    def __init__(self, user: str, selectors: tuple[Selector, ...]) -> None:
        self.user = user
        rules = User(selectors=selectors).rules()
        self.line = to_bytes(" ".join([user, *rules]))
        self._selectors = [_Selector(one) for one in selectors]
        self._first_keys: dict[CommandSpec, list[Matcher]] = {}

    def find_denial(
        self, spec: CommandSpec, arguments: list[bytes], keys: Sequence[tuple[bytes, int]]
    ) -> Denial | None:
        """Returns None if a call is allowed. `keys` are its keys with the access that it needs."""
        denials = []
        for selector in self._selectors:
            denial = selector.find_denial(spec, arguments, keys)
            if denial is None:
                return None
            denials.append(denial)
        return max(denials, key=lambda one: one[:2])

    def may_read_all_keys(
        self, spec: CommandSpec, arguments: list[bytes], keys: Sequence[tuple[bytes, int]]
    ) -> bool:
        """Returns whether a selector allows a call, and also allows reading any other key."""
        return any(
            one.reads_all_keys and one.find_denial(spec, arguments, keys) is None
            for one in self._selectors
        )

    def covers(
        self, spec: CommandSpec, arguments: list[bytes], prefixes: Sequence[bytes], needed: int
    ) -> bool:
        """Returns whether a selector allows a call, and access to all keys with these prefixes."""
        return any(
            one.find_denial(spec, arguments, ()) is None
            and all(one.covers(prefix, needed) for prefix in prefixes)
            for one in self._selectors
        )

    def always_allows(self, spec: CommandSpec) -> bool:
        """Returns whether a command is allowed with any arguments."""
        has_keys = bool(spec.keys) and spec.group is not Group.PUBSUB
        return any(
            one.allowed(spec) is True
            and (one.has_all_keys or not has_keys)
            and (one.has_all_channels or spec.full_name not in _CHANNELS)
            for one in self._selectors
        )

    def allows_first_key(self, spec: CommandSpec, key: bytes) -> bool:
        """A quick check for commands whose only key is their first argument.

        True means that the command is allowed with any further arguments. False means nothing.
        """
        matchers = self._first_keys.get(spec)
        if matchers is None:
            matchers = self._first_keys[spec] = [
                matches
                for one in self._selectors
                if spec.has_one_key
                and spec.group is not Group.PUBSUB
                and one.allowed(spec) is True
                for matches in one.matchers(access_of(spec.keys[0].flags))
            ]
        for matches in matchers:  # noqa: SIM110 # a generator would double the time
            if matches(key):
                return True
        return False

    def allows_channel(self, channel: bytes, *, is_pattern: bool) -> bool:
        return any(one.allows_channel(channel, is_pattern=is_pattern) for one in self._selectors)


@functools.cache
def access_of(flags: tuple[str, ...]) -> int:
    """Returns the bits `READ` and `WRITE` that the flags of a key specification need."""
    is_write = not {"insert", "update", "delete"}.isdisjoint(flags)
    return READ * ("access" in flags) | WRITE * is_write


def permissions_of(name: str, user: User) -> Permissions | None:
    """Returns None if the user may do everything."""
    return _compile(name, user.selectors) if user.is_restricted else None


@functools.lru_cache(_CACHED_USERS_MAX)
def parse_permissions(line: bytes) -> Permissions:
    """Returns the permissions that have this `line`. Raises RuleError."""
    name, *rules = to_text(line).split(" ")
    parser = RuleParser()
    return _compile(name, parser.apply(parser.new_user(), rules).selectors)


def rule_names(table: CommandTable[CommandSpec]) -> dict[str, bool]:
    """Returns the names that rules may contain; see `RuleParser.names`."""
    names = dict.fromkeys((*ABSENT_COMMANDS.split(), *CATEGORY_ORDER), False)
    for spec in table.originals.values():
        names.update({one.full_name: bool(one.subcommands) for one in (spec, *spec.subcommands)})
    return names


_compile = functools.lru_cache(_CACHED_USERS_MAX)(Permissions)
