"""Defines what an option is, and the functions for the rows of the table in `parameters.py`.

A row is an annotated attribute whose metadata is a `Parameter`. The functions return the type of
the value although they create an `attrs.field`, so that `settings.port` is an `int` for the type
checker.
"""

import enum
from typing import Any

import attrs

from meridian_resp.config import values

METADATA_KEY = "parameter"


class Change(enum.Enum):
    """When an option can change."""

    #: Only at start; CONFIG SET is refused.
    NEVER = "at start only"
    #: At run time. The code that uses the value reads it from the settings each time.
    LIVE = "at run time"
    #: At run time, once a component has registered with `Settings.on_change` to apply the new
    #: value. Until then CONFIG SET is refused, so it never returns OK without an effect.
    HOOK = "at run time, applied by a component"


class Section(enum.Enum):
    """The sections of `--help-all` and docs/configuration.md, in order, with their titles."""

    NETWORK = "Network"
    SECURITY = "Security"
    TLS = "TLS for clients"
    LIMITS = "Limits"
    REACTOR = "Turns and ticks"
    DURABILITY = "Data directory and durability"
    STORAGE = "Storage engine"
    MEMORY = "Memory and eviction"
    SEARCH = "Search indexes"
    CONSISTENCY = "Consistency"
    CLUSTER = "Cluster"
    REPLICA = "Replicas of a single server"
    BACKGROUND = "Expiry and background work"
    OBSERVABILITY = "Log, slow log and events"
    ENCODINGS = "Encodings"


@attrs.frozen(kw_only=True, eq=False)
class Parameter:
    """A row of the table.

    Attributes:
        name: the name in redis.conf, on the command line and for CONFIG, with `-`.
        attribute: the name of the attribute of `Settings`, with the unit. The table sets it.
        aliases: other accepted names.
        default: the value if none is given.
        redis_default: the same for a server that is started with a redis.conf.
        unit: the unit of a plain number (`MB`, `s`, `us`); empty if the type defines it.
        no_effect: why the option is accepted without an effect; empty if it has one.
        ignored: values that are accepted at startup but not applied, each with the text of its
            warning. The keys are results of `format`.
        visible: whether CONFIG GET and CONFIG SET accept the name.
    """

    name: str
    attribute: str = ""
    aliases: tuple[str, ...]
    section: Section
    type: values.ValueType[Any]
    default: Any
    redis_default: Any
    unit: str
    change: Change
    text: str
    no_effect: str
    ignored: dict[str, str]
    visible: bool

    @property
    def toml_key(self) -> str:
        """The name in a TOML file."""
        return self.name.replace("-", "_")

    @property
    def names(self) -> tuple[str, ...]:
        """The name and its aliases."""
        return (self.name, *self.aliases)


def row[Value](
    name: str,
    value_type: values.ValueType[Value],
    default: Value,
    section: Section,
    text: str,
    *,
    change: Change = Change.LIVE,
    redis_default: Value | None = None,
    aliases: tuple[str, ...] = (),
    unit: str = "",
    no_effect: str = "",
    ignored: dict[str, str] | None = None,
    visible: bool = True,
) -> Value:
    """A row of any type. The functions below are shorter for common types."""
    parameter = Parameter(
        name=name,
        aliases=aliases,
        section=section,
        type=value_type,
        default=default,
        redis_default=default if redis_default is None else redis_default,
        unit=unit,
        change=change,
        text=text,
        no_effect=no_effect,
        ignored=ignored or {},
        visible=visible,
    )
    field: Value = attrs.field(default=default, metadata={METADATA_KEY: parameter})
    return field


def integer(
    name: str,
    default: int,
    minimum: int,
    maximum: int,
    section: Section,
    text: str,
    *,
    change: Change = Change.LIVE,
    redis_default: int | None = None,
    aliases: tuple[str, ...] = (),
    unit: str = "",
    no_effect: str = "",
    clamp: tuple[int, int] | None = None,
) -> int:
    """A whole number."""
    return row(
        name, values.IntegerType(minimum, maximum, clamp=clamp), default, section, text,
        change=change, redis_default=redis_default, aliases=aliases, unit=unit,
        no_effect=no_effect,
    )  # fmt: skip


def memory(
    name: str,
    default: int,
    minimum: int,
    section: Section,
    text: str,
    *,
    maximum: int = values.INT64_MAX,
    change: Change = Change.LIVE,
    redis_default: int | None = None,
    no_effect: str = "",
) -> int:
    """A size in bytes."""
    return row(
        name, values.MemoryType(minimum, maximum), default, section, text,
        change=change, redis_default=redis_default, no_effect=no_effect,
    )  # fmt: skip


def switch(
    name: str,
    default: bool,
    section: Section,
    text: str,
    *,
    change: Change = Change.LIVE,
    aliases: tuple[str, ...] = (),
    no_effect: str = "",
    ignored: dict[str, str] | None = None,
) -> bool:
    """Yes or no."""
    return row(
        name, values.SwitchType(), default, section, text,
        change=change, aliases=aliases, no_effect=no_effect, ignored=ignored,
    )  # fmt: skip


def choice[Member: enum.StrEnum](
    name: str,
    default: Member,
    section: Section,
    text: str,
    *,
    change: Change = Change.LIVE,
    no_effect: str = "",
) -> Member:
    """A member of the enumeration to which the default belongs."""
    return row(
        name, values.ChoiceType(type(default)), default, section, text,
        change=change, no_effect=no_effect,
    )  # fmt: skip


def path(
    name: str, default: str, section: Section, text: str, *, change: Change = Change.NEVER
) -> str:
    """A path, relative to the working directory."""
    return row(name, values.TextType("PATH"), default, section, text, change=change)
