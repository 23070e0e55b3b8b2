"""Users and their rules, in the language of `ACL SETUSER`, `user` lines and ACL files.

A user is an immutable value; a rule gives a new one. session/permissions.py applies the rules to
commands. See docs/users.md.

Invariant: applying `user.rules()` to a new user gives an equal user, whatever the value of
`acl-pubsub-default`, and whether or not the rules were joined by spaces and split again.
"""

import hashlib
import hmac
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import dropwhile
from typing import Final

import attrs

from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.config.sources import UnbalancedQuotesError, quote, split_words

DEFAULT_USER: Final = "default"
#: What a key pattern allows; the two bits can be combined.
READ: Final = 1
WRITE: Final = 2

SYNTAX: Final = "Syntax error"
UNKNOWN_NAME: Final = "Unknown command or category name in ACL"
_AFTER_ALL: Final = (
    "Adding a pattern after the * pattern (or the 'all{0}' flag) is not valid and does not have "
    "any effect. Try 'reset{0}' to start with an empty list of {1}"
)
_NO_SUCH_PASSWORD: Final = "The password you are trying to remove from the user does not exist"
_BAD_HASH: Final = (
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal "
    "characters"
)
_ARGUMENT_OF_SUBCOMMAND: Final = "Allowing first-arg of a subcommand is not supported"

_HASH: Final = re.compile("[0-9a-f]{64}")
_SPACE: Final = re.compile("[ \t\n\v\f\r\0]")
_KEY_RULE: Final = re.compile("(?:~|%(rw|wr|r|w)(?:~|$))(.*)", re.IGNORECASE | re.DOTALL)
_PREFIXES: Final = {READ: "%R~", WRITE: "%W~", READ | WRITE: "~"}
_COMMAND_ALIASES: Final = {"allcommands": "+@all", "nocommands": "-@all"}


class RuleError(Exception):
    """A rule is refused. `rule` may contain a password, `reason` does not."""

    def __init__(self, rule: str, reason: str) -> None:
        super().__init__(reason)
        self.rule = rule
        self.reason = reason


class OpenSelectorError(RuleError):
    """A selector has no closing parenthesis. `rule` is its first word."""

    def __init__(self, rule: str) -> None:
        super().__init__(rule, "Unmatched parenthesis in selector definition")


@attrs.frozen
class KeyPattern:
    """A glob pattern, and the bits `READ` and `WRITE` for the keys that match it."""

    pattern: str
    access: int

    def __str__(self) -> str:
        # `~*` would mean all keys, and no pattern could follow it.
        is_all = self.pattern == "*" and self.access == READ | WRITE
        return "%RW~*" if is_all else _PREFIXES[self.access] + self.pattern


@attrs.frozen
class Selector:
    """A set of permissions. A command needs one selector that allows it with all its arguments.

    Attributes:
        commands: rules such as `+@read` or `-config|set`, in lower case; a later one has
            precedence. The first is `+@all` or `-@all`.
        keys, channels: None allows all.
    """

    commands: tuple[str, ...] = ("-@all",)
    keys: tuple[KeyPattern, ...] | None = ()
    channels: tuple[str, ...] | None = ()

    def key_rules(self) -> list[str]:
        return ["~*"] if self.keys is None else [*map(str, self.keys)]

    def channel_rules(self) -> list[str]:
        return ["&*"] if self.channels is None else [f"&{one}" for one in self.channels]

    def rules(self) -> list[str]:
        reset = [] if self.channels is None else ["resetchannels"]
        return [*self.key_rules(), *reset, *self.channel_rules(), *self.commands]


EVERYTHING: Final = Selector(("+@all",), None, None)


@attrs.frozen
class User:
    """A user. The defaults are those of `default` on a new server.

    Attributes:
        is_enabled: whether clients can authenticate.
        needs_password: False with `nopass`: any password is accepted.
        password_hashes: SHA-256 of each valid password, in hex.
        selectors: the first has the rules outside of parentheses.
        payload_rule: `sanitize-payload`, `skip-sanitize-payload` or empty. It has no effect,
            because RESTORE always checks its payload.
    """

    is_enabled: bool = True
    needs_password: bool = False
    password_hashes: tuple[str, ...] = ()
    selectors: tuple[Selector, ...] = (EVERYTHING,)
    payload_rule: str = ""

    @property
    def is_free(self) -> bool:
        """Returns whether clients can be this user without a password."""
        return self.is_enabled and not self.needs_password

    @property
    def is_restricted(self) -> bool:
        return EVERYTHING not in self.selectors

    def accepts(self, password: bytes) -> bool:
        """Returns whether this password authenticates a client."""
        if not self.is_enabled or not self.needs_password:
            return self.is_enabled
        digest = _sha256(password)
        return any(hmac.compare_digest(digest, valid) for valid in self.password_hashes)

    def with_password(self, password: bytes) -> User:
        """Returns the user with only this password, or with `nopass` if it is empty."""
        hashes = (_sha256(password),) if password else ()
        return attrs.evolve(self, needs_password=bool(password), password_hashes=hashes)

    def flags(self) -> list[str]:
        words = ["on" if self.is_enabled else "off", "" if self.needs_password else "nopass"]
        return [word for word in (*words, self.payload_rule) if word]

    def rules(self) -> list[str]:
        """The rules that define this user. They contain no white space."""
        hashes = [f"#{digest}" for digest in self.password_hashes]
        rules = [*self.flags(), *hashes, *self.selectors[0].rules()]
        for selector in self.selectors[1:]:
            words = [
                _quoted(rule) if rule.endswith(")") or '"' in rule or "'" in rule else rule
                for rule in selector.rules()
            ]
            rules += f"({' '.join(words)})".split(" ")
        return rules


@attrs.frozen
class RuleParser:
    """Applies rules to users.

    Attributes:
        has_all_channels: new selectors allow all channels (`acl-pubsub-default`).
        names: the commands, subcommands and categories, each with whether it has subcommands.
            None accepts any name; `check_names` must then be called later.
    """

    has_all_channels: bool = False
    names: Mapping[str, bool] | None = None

    def new_user(self) -> User:
        return User(is_enabled=False, needs_password=True, selectors=(self._new_selector(),))

    def apply(self, user: User, words: Sequence[str]) -> User:
        """Returns the user after these rules. Raises RuleError."""
        for rule in [*join_selectors(words)]:
            user = self.apply_one(user, rule)
        return user

    def apply_one(self, user: User, rule: str) -> User:
        """Like `apply`, for one rule or one whole selector."""
        try:
            return self._change_user(user, rule) if rule else user
        except ValueRefusedError as refusal:
            raise RuleError(rule, refusal.reason) from None

    def check_names(self, user: User) -> None:
        """Raises RuleError if a rule of the user names an unknown command or category."""
        self.apply(self.new_user(), [rule for one in user.selectors for rule in one.commands])

    def _new_selector(self) -> Selector:
        return Selector(channels=None if self.has_all_channels else ())

    def _change_user(self, user: User, rule: str) -> User:
        word, (root, *others) = lower(rule), user.selectors
        if word in ("on", "off"):
            return attrs.evolve(user, is_enabled=word == "on")
        if word in ("sanitize-payload", "skip-sanitize-payload"):
            return attrs.evolve(user, payload_rule=word)
        if word in ("nopass", "resetpass"):
            return attrs.evolve(user, needs_password=word == "resetpass", password_hashes=())
        if rule[0] in "><#!":
            return _change_passwords(user, rule)
        if word == "reset":
            return attrs.evolve(self.new_user(), payload_rule="sanitize-payload")
        if word == "clearselectors":
            others = []
        elif rule[0] == "(" and rule[-1] == ")":
            others.append(self._parse_selector(rule[1:-1]))
        else:
            root = self._change_selector(root, rule)
        return attrs.evolve(user, selectors=(root, *others))

    def _parse_selector(self, text: str) -> Selector:
        try:
            rules = split_words(text)
        except UnbalancedQuotesError:
            raise ValueRefusedError(SYNTAX) from None
        selector = self._new_selector()
        for rule in rules:
            selector = self._change_selector(selector, rule)
        return selector

    def _change_selector(self, selector: Selector, rule: str) -> Selector:
        word = lower(rule)
        word = _COMMAND_ALIASES.get(word, word)
        if word in ("allkeys", "~*", "resetkeys"):
            return attrs.evolve(selector, keys=() if word == "resetkeys" else None)
        if word in ("allchannels", "&*", "resetchannels"):
            return attrs.evolve(selector, channels=() if word == "resetchannels" else None)
        if word in ("+@all", "-@all"):
            return attrs.evolve(selector, commands=(word,))
        if word.startswith(("~", "%")):
            return _add_key_pattern(selector, rule)
        if word.startswith("&"):
            return _add_channel_pattern(selector, rule[1:])
        if not word.startswith(("+", "-")):
            raise ValueRefusedError(SYNTAX)
        self._check_name(word)
        name, (first, *earlier) = word[1:], selector.commands
        # The new rule overrides earlier ones for the same name and for its subcommands.
        kept = [one for one in earlier if not f"{one[1:]}|".startswith(f"{name}|")]
        # Rules that directly follow the first and have its sign change nothing.
        effective = dropwhile(lambda one: one[0] == first[0], (*kept, word))
        return attrs.evolve(selector, commands=(first, *effective))

    def _check_name(self, rule: str) -> None:
        name, names = rule[1:], self.names
        command, _, argument = name.rpartition("|")
        if names is not None and name not in names:
            if rule[0] == "-" or name.startswith("@") or command not in names:
                raise ValueRefusedError(UNKNOWN_NAME)
            if "|" in command:
                raise ValueRefusedError(_ARGUMENT_OF_SUBCOMMAND)
            if argument and names[command]:
                raise ValueRefusedError(UNKNOWN_NAME)
        if not argument or has_spaces(name):
            raise ValueRefusedError(SYNTAX)


def join_selectors(words: Iterable[str]) -> Iterator[str]:
    """Yields the rules, with the words of each selector joined. Raises OpenSelectorError."""
    selector: list[str] = []
    for word in words:
        if not selector and not word.startswith("("):
            yield word
            continue
        selector.append(word)
        if word.endswith(")"):
            yield " ".join(selector)
            selector = []
    if selector:
        raise OpenSelectorError(selector[0])


def has_spaces(text: str) -> bool:
    """Returns whether a name or pattern contains white space or NUL, which none may."""
    return _SPACE.search(text) is not None


def lower(text: str) -> str:
    """Changes only ASCII letters, as Redis does."""
    return to_text(to_bytes(text).lower())


def to_bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def to_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def _sha256(password: bytes) -> str:
    return hashlib.sha256(password).hexdigest()


def _quoted(rule: str) -> str:
    quoted = quote(rule)
    return quoted if quoted != rule else f'"{rule}"'


def _change_passwords(user: User, rule: str) -> User:
    digest, hashes = rule[1:], user.password_hashes
    if rule[0] in "><":
        digest = _sha256(to_bytes(digest))
    elif not _HASH.fullmatch(digest):
        raise ValueRefusedError(_BAD_HASH)
    if rule[0] in ">#":
        hashes = hashes if digest in hashes else (*hashes, digest)
        return attrs.evolve(user, needs_password=True, password_hashes=hashes)
    if digest not in hashes:
        raise ValueRefusedError(_NO_SUCH_PASSWORD)
    return attrs.evolve(user, password_hashes=tuple(one for one in hashes if one != digest))


def _add_key_pattern(selector: Selector, rule: str) -> Selector:
    if selector.keys is None:
        raise ValueRefusedError(_AFTER_ALL.format("keys", "patterns"))
    parts = _KEY_RULE.fullmatch(rule)
    if parts is None or has_spaces(rule):
        raise ValueRefusedError(SYNTAX)
    letters, pattern = (parts[1] or "rw").lower(), parts[2]
    access = READ * ("r" in letters) | WRITE * ("w" in letters)
    keys = {one.pattern: one for one in selector.keys}
    keys[pattern] = KeyPattern(pattern, access | (keys[pattern].access if pattern in keys else 0))
    return attrs.evolve(selector, keys=tuple(keys.values()))


def _add_channel_pattern(selector: Selector, pattern: str) -> Selector:
    if selector.channels is None:
        raise ValueRefusedError(_AFTER_ALL.format("channels", "channels"))
    if has_spaces(pattern):
        raise ValueRefusedError(SYNTAX)
    if pattern in selector.channels:
        return selector
    return attrs.evolve(selector, channels=(*selector.channels, pattern))
