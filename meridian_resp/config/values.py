"""Types of option values: how they are parsed, checked and written.

A value is given as words: those after the name on a line of redis.conf, after `--name` on the
command line, or in CONFIG SET. Words are `str`; bytes that are not UTF-8 are surrogate escapes,
so a password of any bytes survives.

`ValueRefusedError` has the wording of Redis 7.0, which clients get from CONFIG SET. Messages at
start are built from `expectation()`, which names the bounds.

Invariant: parsing the words of `lines(value)` gives the value again.
"""

import abc
import enum
import ipaddress
import re
from collections.abc import Sequence
from decimal import Decimal

from cluster.identity import HOST_CHARACTERS_MAX, parse_endpoint
from cluster.membership.node_metadata import ALL_ROLES, TEXT_CHARACTERS_MAX, Role
from meridian_resp.config.errors import ValueRefusedError

#: What a TOML file can contain for an option.
TomlValue = bool | int | float | str | list[str] | list[int] | list[str | list[str]]

UINT64_MAX = 2**64 - 1
INT64_MAX = 2**63 - 1
INT32_MAX = 2**31 - 1
SEEDS_MAX = 64

#: Placeholder for a choice of many words. `--help` lists the words in the text instead.
LONG_CHOICE = "WORD"

# As Redis' string2ll: no sign but minus, no leading zeros, no spaces, at most 19 digits.
_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")
_MEMORY = re.compile(r"([0-9]+)([a-z]*)", re.IGNORECASE)
_MEMORY_UNITS = {
    "": 1, "b": 1,
    "k": 1000, "kb": 1024,
    "m": 1000**2, "mb": 1024**2,
    "g": 1000**3, "gb": 1024**3,
}  # fmt: skip
_DECIMAL = re.compile(r"[0-9]{1,9}(\.[0-9]{1,9})?")
_HOST_NAME = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_])?")
_LABEL_CHARACTERS_MAX = 63
_PRINTABLE = re.compile(r"[!-~]*")
_BIND_ADDRESSES_MAX = 16
_PLACEHOLDER_CHARACTERS_MAX = 60
#: A dummy default port, for checking the syntax of endpoints.
_ANY_PORT = 1


class ValueType[Value](abc.ABC):
    """How the values of an option are parsed and written."""

    #: Whether a value can have several words. CONFIG SET splits its value at spaces then.
    several: bool = False
    #: Whether a value contains a password. Messages do not show it then.
    is_secret: bool = False

    @abc.abstractmethod
    def parse(self, arguments: Sequence[str], current: Value) -> Value:
        """Parses a value. `current` supplies the parts that the words omit, if the type has parts.

        Raises:
            ValueRefusedError: not a value of this type.
        """

    @abc.abstractmethod
    def format(self, value: Value) -> str:
        """The value as CONFIG GET returns it."""

    @abc.abstractmethod
    def expectation(self) -> str:
        """Describes the allowed values, after "must be": `a whole number from 0 to 65535`."""

    @abc.abstractmethod
    def placeholder(self) -> str:
        """The placeholder for the value in `--help`: `N`, `yes|no`."""

    def lines(self, value: Value) -> list[list[str]]:
        """The words of one or more lines of redis.conf that set the value."""
        return [[self.format(value)]]

    def overriding_lines(self, value: Value) -> list[list[str]]:
        """Like `lines`, but independent of earlier lines in the file."""
        return self.lines(value)

    def combine(self, earlier: Value, later: Value) -> Value:
        """The value of two lines in one file. By default the later line replaces the earlier."""
        del earlier
        return later

    def toml(self, value: Value) -> TomlValue:
        """The value for a TOML file."""
        return self.format(value)


def single(arguments: Sequence[str]) -> str:
    """Returns the only word.

    Raises:
        ValueRefusedError: there is not exactly one.
    """
    if len(arguments) != 1:
        raise ValueRefusedError("wrong number of arguments")
    return arguments[0]


def parse_integer(text: str) -> int:
    """Parses a signed 64-bit number as strictly as Redis does.

    Raises:
        ValueRefusedError: spaces, a plus sign, leading zeros, or more than 64 bits.
    """
    if _INTEGER.fullmatch(text) and -INT64_MAX - 1 <= (number := int(text)) <= INT64_MAX:
        return number
    raise ValueRefusedError("argument couldn't be parsed into an integer")


def parse_memory(text: str) -> int:
    """Parses a number of bytes: `100`, `1k` (1000), `1kb` (1024), `1m`, `1mb`, `1g`, `1gb`.

    Raises:
        ValueRefusedError: another unit, a sign, a fraction, or more than 20 digits.
    """
    match = _MEMORY.fullmatch(text)
    factor = _MEMORY_UNITS.get(match[2].lower()) if match else None
    if match is None or factor is None or len(match[1]) > 20:
        raise ValueRefusedError("argument must be a memory value")
    return int(match[1]) * factor


def format_memory(size_bytes: int) -> str:
    """Writes a number of bytes with the largest unit that divides it: `64mb`, `1000`."""
    for unit in ("gb", "mb", "kb"):
        if size_bytes and size_bytes % _MEMORY_UNITS[unit] == 0:
            return f"{size_bytes // _MEMORY_UNITS[unit]}{unit}"
    return str(size_bytes)


def check_bounds(number: int, minimum: int, maximum: int) -> int:
    """Returns the number.

    Raises:
        ValueRefusedError: it is out of bounds.
    """
    if minimum <= number <= maximum:
        return number
    raise ValueRefusedError(f"argument must be between {minimum} and {maximum} inclusive")


class IntegerType(ValueType[int]):
    """A whole number with bounds.

    With `clamp`, accepted numbers outside of that range are set to its nearest end, as in Redis.
    """

    def __init__(
        self, minimum: int, maximum: int, *, clamp: tuple[int, int] | None = None
    ) -> None:
        self.minimum = minimum
        self.maximum = maximum
        self.clamp = clamp

    def parse(self, arguments: Sequence[str], current: int) -> int:
        number = check_bounds(parse_integer(single(arguments)), self.minimum, self.maximum)
        if self.clamp is not None:
            number = min(max(number, self.clamp[0]), self.clamp[1])
        return number

    def format(self, value: int) -> str:
        return str(value)

    def toml(self, value: int) -> TomlValue:
        return value

    def expectation(self) -> str:
        low, high = self.clamp or (self.minimum, self.maximum)
        return f"a whole number from {low} to {high}"

    def placeholder(self) -> str:
        return "N"


class OctalType(ValueType[int]):
    """Permissions of a file, in octal as for chmod."""

    maximum = 0o777

    def parse(self, arguments: Sequence[str], current: int) -> int:
        text = single(arguments)
        if not re.fullmatch("[0-7]{1,6}", text):
            raise ValueRefusedError("argument couldn't be parsed as an octal number")
        if int(text, 8) > self.maximum:
            raise ValueRefusedError("argument must be between 0 and 777 inclusive")
        return int(text, 8)

    def format(self, value: int) -> str:
        return f"{value:o}"

    def expectation(self) -> str:
        return "an octal number from 0 to 777"

    def placeholder(self) -> str:
        return "OCTAL"


class MemoryType(ValueType[int]):
    """A size in bytes, written with or without a unit."""

    def __init__(self, minimum: int, maximum: int) -> None:
        self.minimum = minimum
        self.maximum = maximum

    def parse(self, arguments: Sequence[str], current: int) -> int:
        return check_bounds(parse_memory(single(arguments)), self.minimum, self.maximum)

    def format(self, value: int) -> str:
        return str(value)

    def lines(self, value: int) -> list[list[str]]:
        return [[format_memory(value)]]

    def toml(self, value: int) -> TomlValue:
        return format_memory(value) if value >= 1024 and value % 1024 == 0 else value

    def expectation(self) -> str:
        low = format_memory(self.minimum)
        if self.maximum >= INT64_MAX:
            return f"a size such as 100, 64kb, 1mb or 2gb, at least {low}"
        return f"a size such as 100, 64kb or 1mb, from {low} to {format_memory(self.maximum)}"

    def placeholder(self) -> str:
        return "SIZE"


class SwitchType(ValueType[bool]):
    """Yes or no."""

    def parse(self, arguments: Sequence[str], current: bool) -> bool:
        word = single(arguments).lower()
        if word not in ("yes", "no"):
            raise ValueRefusedError("argument must be 'yes' or 'no'")
        return word == "yes"

    def format(self, value: bool) -> str:
        return "yes" if value else "no"

    def toml(self, value: bool) -> TomlValue:
        return value

    def expectation(self) -> str:
        return "yes or no"

    def placeholder(self) -> str:
        return "yes|no"


class ChoiceType[Member: enum.StrEnum](ValueType[Member]):
    """One word of an enumeration, in any case."""

    def __init__(self, members: type[Member]) -> None:
        self.members = members
        self._by_word = {str(member).lower(): member for member in members}

    def parse(self, arguments: Sequence[str], current: Member) -> Member:
        member = self._by_word.get(single(arguments).lower())
        if member is None:
            words = ", ".join(self.members)
            raise ValueRefusedError(f"argument(s) must be one of the following: {words}")
        return member

    def format(self, value: Member) -> str:
        return str(value)

    def expectation(self) -> str:
        return "one of " + ", ".join(self.members)

    def placeholder(self) -> str:
        words = "|".join(self.members)
        return words if len(words) <= _PLACEHOLDER_CHARACTERS_MAX else LONG_CHOICE


class TextType(ValueType[str]):
    """Any text without NUL bytes. `what` is its placeholder in `--help`."""

    def __init__(self, what: str) -> None:
        self.what = what

    def parse(self, arguments: Sequence[str], current: str) -> str:
        text = single(arguments)
        if "\0" in text:
            raise ValueRefusedError("argument must not contain a NUL byte")
        return text

    def format(self, value: str) -> str:
        return value

    def expectation(self) -> str:
        return f"a {self.what.lower()}"

    def placeholder(self) -> str:
        return self.what


class NameType(TextType):
    """A name of a cluster or a failure domain: short and printable, without spaces."""

    def parse(self, arguments: Sequence[str], current: str) -> str:
        text = super().parse(arguments, current)
        if len(text) > TEXT_CHARACTERS_MAX or not _PRINTABLE.fullmatch(text):
            raise ValueRefusedError(
                f"argument must have at most {TEXT_CHARACTERS_MAX} characters of printable ASCII"
                " and no spaces"
            )
        return text

    def expectation(self) -> str:
        return f"a name of up to {TEXT_CHARACTERS_MAX} printable characters without spaces"


class SecretType(ValueType[bytes]):
    """Any bytes."""

    is_secret = True

    def parse(self, arguments: Sequence[str], current: bytes) -> bytes:
        if len(arguments) != 1:
            raise ValueRefusedError("it must be one word; put quotes around a text with spaces")
        return arguments[0].encode("utf-8", "surrogateescape")

    def format(self, value: bytes) -> str:
        return value.decode("utf-8", "surrogateescape")

    def expectation(self) -> str:
        return "a text"

    def placeholder(self) -> str:
        return "TEXT"


class AddressType(TextType):
    """One IP address or host name, or none if empty. `*` and `::*` are refused."""

    def parse(self, arguments: Sequence[str], current: str) -> str:
        text = super().parse(arguments, current)
        if text and not _is_ip_address(text) and not _is_host_name(text):
            raise ValueRefusedError("argument must be an IP address or a host name")
        return text

    def expectation(self) -> str:
        return "an IP address or a host name, without a port"


class AddressesType(ValueType[tuple[str, ...]]):
    """Addresses to listen on: IPv4, IPv6 or host names, `*` and `::*` for all.

    A leading `-` means that the server starts without the address if it is not available.
    """

    several = True

    def parse(self, arguments: Sequence[str], current: tuple[str, ...]) -> tuple[str, ...]:
        words = tuple(word for word in arguments if word)
        if len(words) > _BIND_ADDRESSES_MAX:
            raise ValueRefusedError("Too many bind addresses specified.")
        for word in words:
            if not _can_be_bound(word.removeprefix("-")):
                raise ValueRefusedError("Failed to bind to specified addresses.")
        return words

    def format(self, value: tuple[str, ...]) -> str:
        return " ".join(value)

    def lines(self, value: tuple[str, ...]) -> list[list[str]]:
        return [list(value) or [""]]

    def toml(self, value: tuple[str, ...]) -> TomlValue:
        return list(value)

    def expectation(self) -> str:
        return f"up to {_BIND_ADDRESSES_MAX} IP addresses or host names"

    def placeholder(self) -> str:
        return "ADDRESS..."


def _can_be_bound(word: str) -> bool:
    """Returns whether this is an address or a host name. Digits with dots must be IPv4."""
    if word in ("*", "::*") or _is_ip_address(word):
        return True
    return not word.replace(".", "").isdigit() and _is_host_name(word)


def _is_host_name(text: str) -> bool:
    return _has_valid_lengths(text) and _HOST_NAME.fullmatch(text) is not None


def _is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    # `ipaddress` accepts any text as the zone of an IPv6 address.
    return _has_valid_lengths(text) and _PRINTABLE.fullmatch(text) is not None


def _has_valid_lengths(host: str) -> bool:
    """Nodes cannot decode a cluster map or a journal with a longer host.

    `getaddrinfo` raises UnicodeError, not OSError, for a label that is empty or too long.
    """
    has_valid_labels = all(0 < len(label) <= _LABEL_CHARACTERS_MAX for label in host.split("."))
    return has_valid_labels and len(host) <= HOST_CHARACTERS_MAX


class EndpointsType(ValueType[tuple[str, ...]]):
    """Addresses as `host` or `host:port`, separated by spaces or commas, kept as written."""

    several = True

    def parse(self, arguments: Sequence[str], current: tuple[str, ...]) -> tuple[str, ...]:
        words = tuple(word for given in arguments for word in given.split(",") if word)
        if len(words) > SEEDS_MAX:
            raise ValueRefusedError(f"at most {SEEDS_MAX} addresses can be given")
        for word in words:
            try:
                parse_endpoint(word, _ANY_PORT)
            except ValueError as error:
                raise ValueRefusedError(str(error)) from None
        return words

    def combine(self, earlier: tuple[str, ...], later: tuple[str, ...]) -> tuple[str, ...]:
        return (*earlier, *(word for word in later if word not in earlier)) if later else ()

    def format(self, value: tuple[str, ...]) -> str:
        return " ".join(value)

    def lines(self, value: tuple[str, ...]) -> list[list[str]]:
        return [list(value) or [""]]

    def overriding_lines(self, value: tuple[str, ...]) -> list[list[str]]:
        return [[""], *self.lines(value)] if value else [[""]]

    def toml(self, value: tuple[str, ...]) -> TomlValue:
        return list(value)

    def expectation(self) -> str:
        return f"up to {SEEDS_MAX} addresses such as 10.0.0.1, node1:7400 or [::1]:7400"

    def placeholder(self) -> str:
        return "HOST[:PORT]..."


class IntegersType(ValueType[tuple[int, ...]]):
    """A short list of whole numbers with bounds."""

    several = True

    def __init__(self, minimum: int, maximum: int, *, count_max: int) -> None:
        self.minimum = minimum
        self.maximum = maximum
        self.count_max = count_max

    def parse(self, arguments: Sequence[str], current: tuple[int, ...]) -> tuple[int, ...]:
        if not 1 <= len(arguments) <= self.count_max:
            raise ValueRefusedError("wrong number of arguments")
        return tuple(
            check_bounds(parse_integer(word), self.minimum, self.maximum) for word in arguments
        )

    def format(self, value: tuple[int, ...]) -> str:
        return " ".join(map(str, value))

    def lines(self, value: tuple[int, ...]) -> list[list[str]]:
        return [[str(number) for number in value]]

    def toml(self, value: tuple[int, ...]) -> TomlValue:
        return list(value)

    def expectation(self) -> str:
        return f"1 to {self.count_max} whole numbers, each from {self.minimum} to {self.maximum}"

    def placeholder(self) -> str:
        return "N..."


class DecimalType(ValueType[float]):
    """A number with bounds, in decimal digits without an exponent."""

    def __init__(self, minimum: float, maximum: float) -> None:
        self.minimum = minimum
        self.maximum = maximum

    def parse(self, arguments: Sequence[str], current: float) -> float:
        text = single(arguments)
        if not _DECIMAL.fullmatch(text):
            raise ValueRefusedError("argument couldn't be parsed into a float")
        number = float(text)
        if not self.minimum <= number <= self.maximum:
            low, high = self.format(self.minimum), self.format(self.maximum)
            raise ValueRefusedError(f"argument must be between {low} and {high} inclusive")
        return number

    def format(self, value: float) -> str:
        text = f"{Decimal(repr(value)):f}"
        return text.removesuffix(".0")

    def toml(self, value: float) -> TomlValue:
        return value

    def expectation(self) -> str:
        return f"a number from {self.format(self.minimum)} to {self.format(self.maximum)}"

    def placeholder(self) -> str:
        return "NUMBER"


_ROLE_BY_WORD = {str(role.name).lower(): role for role in ALL_ROLES}


class RolesType(ValueType[Role]):
    """One or more roles, separated by spaces or commas."""

    several = True

    def parse(self, arguments: Sequence[str], current: Role) -> Role:
        roles = Role.NONE
        for word in (word for given in arguments for word in given.split(",") if word):
            role = _ROLE_BY_WORD.get(word.lower())
            if role is None:
                names = ", ".join(_ROLE_BY_WORD)
                raise ValueRefusedError(f"argument(s) must be one of the following: {names}")
            roles |= role
        if roles is Role.NONE:
            raise ValueRefusedError("a node needs at least one role")
        return roles

    def format(self, value: Role) -> str:
        return " ".join(word for word, role in _ROLE_BY_WORD.items() if role in value)

    def lines(self, value: Role) -> list[list[str]]:
        return [self.format(value).split()]

    def toml(self, value: Role) -> TomlValue:
        return self.format(value).split()

    def expectation(self) -> str:
        return f"one or more of {', '.join(_ROLE_BY_WORD)}"

    def placeholder(self) -> str:
        return "ROLE..."
