"""Users in files: the option `user`, and the ACL file that the option `aclfile` names."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Final

from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.config.sources import RULE_SIGNS, quote
from meridian_resp.config.users import (
    UNKNOWN_NAME,
    OpenSelectorError,
    RuleError,
    RuleParser,
    User,
    has_spaces,
    join_selectors,
    to_bytes,
    to_text,
)
from meridian_resp.config.values import TomlValue, ValueType

#: Users by name. A change replaces the whole mapping.
Users = Mapping[str, User]

NO_USERS: Final[Users] = MappingProxyType({})
DUPLICATE: Final = "Duplicate user found"
_NOTHING_CHANGED: Final = (
    "WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
)


class UsersType(ValueType[Users]):
    """A name and its rules. Several lines add up; repeated ones count once."""

    several = True
    is_secret = True

    def __init__(self, parser: RuleParser) -> None:
        self._parser = parser

    def parse(self, arguments: Sequence[str], current: Users) -> Users:
        if list(arguments) == [""]:
            return NO_USERS
        name, *rules = arguments or [""]
        if not name or has_spaces(name):
            raise ValueRefusedError("a user needs a name without spaces")
        try:
            return {name: self._parser.apply(self._parser.new_user(), rules)}
        except RuleError as error:
            # Show the rule only if it begins like a permission. Any other word could be a
            # password without its `>`.
            shown = f"the rule {error.rule}" if error.rule[0] in "~%&+-" else "a rule"
            raise ValueRefusedError(f"{shown} of the user {name}: {error.reason}") from None

    def combine(self, earlier: Users, later: Users) -> Users:
        for name, user in later.items():
            if earlier.get(name, user) != user:
                raise ValueRefusedError(f"{DUPLICATE}: {name} is defined twice")
        return {**earlier, **later}

    def format(self, value: Users) -> str:
        return " ".join(word for line in self.lines(value) for word in line)

    def lines(self, value: Users) -> list[list[str]]:
        return [[name, *value[name].rules()] for name in sorted(value, key=to_bytes)]

    def toml(self, value: Users) -> TomlValue:
        texts = {line[0]: " ".join(map(quote, line)) for line in self.lines(value)}
        return [[text] if name.startswith(RULE_SIGNS) else text for name, text in texts.items()]

    def expectation(self) -> str:
        return "a name and its rules, such as: alice on >password ~cache:* +@read"

    def placeholder(self) -> str:
        return "NAME RULE..."


def acl_lines(users: Users) -> list[bytes]:
    """Returns the lines of ACL LIST and of an ACL file, without line ends."""
    names = sorted(users, key=to_bytes)
    return [to_bytes(" ".join(["user", name, *users[name].rules()])) for name in names]


def read_acl_file(path: str, parser: RuleParser) -> Users:
    """Returns the users of an ACL file.

    Raises:
        ValueRefusedError: with all mistakes in the words of Redis, and without passwords.
    """
    try:
        text = to_text(Path(path).read_bytes())
    except OSError as error:
        reason = f"Error loading ACLs, opening file '{path}': {error.strerror}"
        raise ValueRefusedError(reason) from None
    users: dict[str, User] = {}
    problems: list[str] = []
    for number, line in enumerate(text.split("\n"), start=1):
        words, place = line.strip(" \t\r").split(" "), f"{path}:{number}"
        if words == [""]:
            continue
        if words[0] != "user" or len(words) < 2 or not words[1]:
            problems.append(f"{place} should start with user keyword followed by the username.")
        elif has_spaces(words[1]):
            problems.append(f"{place}: the username contains invalid characters.")
        elif words[1] in users:
            problems.append(f"WARNING: Duplicate user '{words[1]}' found on line {number}.")
        else:
            users[words[1]], reasons = _parse_user(words[2:], parser)
            problems += [f"{place}: {reason}." for reason in reasons]
    if problems:
        raise ValueRefusedError(" ".join([*problems, _NOTHING_CHANGED]))
    return users


def _parse_user(words: list[str], parser: RuleParser) -> tuple[User, list[str]]:
    """Returns a user, and a reason for each unknown name and for the first other mistake."""
    user, reasons, has_mistake = parser.new_user(), [], False
    try:
        rules = [*join_selectors(words)]
    except OpenSelectorError as error:
        return user, [error.reason]
    for rule in rules:
        try:
            user = parser.apply_one(user, rule.strip("\t\r"))
        except RuleError as error:
            if error.reason == UNKNOWN_NAME:
                reasons.append(f"Error in applying operation '{error.rule}': {error.reason}")
            elif not has_mistake:
                has_mistake = True
                reasons.append(error.reason)
    return user, reasons
