"""The command line: `meridian [FILE] [--name value...]...`, read as redis-server 7 reads it.

* The words after `--name` are its values, up to the next word that begins with `--`. The first
  value may begin with `--` too.
* A name and its values can be one word, as in `"--maxmemory 128mb"`. Such a word is split like a
  line of redis.conf.
* `--save` without a value means `--save ""`.
* `-` as the first or last word reads a redis.conf from standard input.

`--name=value` is an addition of Meridian; the value is everything after the sign.
"""

import difflib
import enum
import re
import textwrap
from collections.abc import Iterable, Sequence

import attrs

import meridian_resp
from meridian_resp.config.errors import StartError
from meridian_resp.config.parameter import Parameter, Section
from meridian_resp.config.parameters import PARAMETERS, find, names
from meridian_resp.config.sources import (
    Assignment,
    Origin,
    Provenance,
    UnbalancedQuotesError,
    split_words,
)
from meridian_resp.config.values import LONG_CHOICE

_WITH_EQUALS_SIGN = re.compile(r"--([\w-]+)=(.*)", re.ASCII | re.DOTALL)
_SUGGESTIONS_MAX = 3
_WIDTH = 96
_INDENT = 34


class Action(enum.Enum):
    """What the program should do."""

    SERVE = "serve"
    HELP = "help"
    HELP_ALL = "help-all"
    VERSION = "version"


_ACTIONS = {
    "-h": Action.HELP,
    "--help": Action.HELP,
    "--help-all": Action.HELP_ALL,
    "-v": Action.VERSION,
    "--version": Action.VERSION,
}


@attrs.frozen
class CommandLine:
    """A command line, before the names of options are looked up.

    Attributes:
        file: path of the configuration file; empty for none.
        reads_standard_input: whether to read a redis.conf from standard input.
    """

    action: Action = Action.SERVE
    file: str = ""
    reads_standard_input: bool = False
    assignments: tuple[Assignment, ...] = ()


def parse_command_line(arguments: Sequence[str]) -> CommandLine:
    """Parses the words after the program's name.

    Raises:
        StartError: a word that belongs to no option, unbalanced quotes, or two files.
    """
    rest = list(arguments)
    if rest and rest[0] in _ACTIONS:
        return CommandLine(_ACTIONS[rest[0]])
    files = [rest.pop(0)] if rest and not rest[0].startswith("-") else []
    reads_standard_input = False
    options: list[list[str]] = []
    needs_value = False
    for at, word in enumerate(rest):
        is_last = at == len(rest) - 1
        if word == "-" and not needs_value and (is_last or (at == 0 and not files)):
            reads_standard_input = True
        elif word.startswith("--") and not needs_value:
            option = _option_words(word)
            options.append(option)
            needs_value = len(option) == 1
            if option == ["save"] and (is_last or rest[at + 1].startswith("--")):
                option.append("")
                needs_value = False
        elif options:
            options[-1].append(word)
            needs_value = False
        else:
            raise StartError((f"{word} belongs to no option; options begin with --",))
    assignments = []
    for name, *values in options:
        if not values and f"--{name}" in _ACTIONS:
            return CommandLine(_ACTIONS[f"--{name}"])
        if name == "config":
            if len(values) != 1 or not values[0]:
                raise StartError(("--config needs one value, the path of a file",))
            files += values
        else:
            provenance = Provenance(Origin.ARGUMENT, f"--{name}")
            assignments.append(Assignment(name, tuple(values), provenance))
    if len(files) > 1:
        raise StartError((f"one configuration file can be given, not {' and '.join(files)}",))
    return CommandLine(Action.SERVE, "".join(files), reads_standard_input, tuple(assignments))


def _option_words(word: str) -> list[str]:
    """Returns the name, in lower case, and the values in the same word."""
    match = _WITH_EQUALS_SIGN.fullmatch(word)
    try:
        words = [match[1], match[2]] if match else split_words(word[2:])
    except UnbalancedQuotesError:
        name = word.split()[0]
        raise StartError((f"unbalanced quotes in the value of {name}",)) from None
    if not words:
        raise StartError(("-- is not followed by the name of an option",))
    return [words[0].lower(), *words[1:]]


def unknown_option(name: str, prefix: str = "--") -> str:
    """Returns the error for an unknown option, with similar names."""
    shown = [known.replace("-", "_") if "_" in name else known for known in names()]
    close = difflib.get_close_matches(name.lower(), shown, n=_SUGGESTIONS_MAX, cutoff=0.7)
    hint = f"; did you mean {_alternatives(prefix + match for match in close)}?" if close else ""
    return f"{prefix}{name} is not an option of meridian{hint}"


def _alternatives(words: Iterable[str]) -> str:
    *first, last = words
    return f"{', '.join(first)} or {last}" if first else last


_USAGE = """\
usage: meridian [FILE] [--NAME VALUE...]...

A durable key-value store for Redis clients. FILE is a redis.conf, or a TOML file if its name
ends in .toml. Options on the command line override the file.

examples:
  meridian                                    serve 127.0.0.1:7401, data in ./data
  meridian --port 6379 --dir /var/lib/meridian
  meridian /etc/redis/redis.conf --port 7000  start with the file of a Redis server
  redis-cli -p 7401 set hello world           use it
"""

_COMMON = (
    "port", "bind", "requirepass", "dir", "appendfsync", "logfile", "workers", "cluster-enabled",
    "seeds",
)  # fmt: skip

_OTHER_OPTIONS = """
  --config FILE                   read a configuration file
  --help-all                      list all options
  -v, --version                   show the version
"""


def help_text() -> str:
    """Returns the text of `--help`: usage, examples and the most common options."""
    common = [parameter for name in _COMMON if (parameter := find(name))]
    return f"{_USAGE}\noptions:\n{''.join(map(_option, common))}{_OTHER_OPTIONS}"


def full_help_text() -> str:
    """Returns the text of `--help-all`: all options by section, those without effect last."""
    parts = [
        _USAGE,
        _OTHER_OPTIONS,
        "\nA SIZE is a number of bytes, or one with a unit: 1k is 1000 bytes, 1kb is 1024; m,\n"
        "mb, g and gb likewise. Defaults are in brackets.\n",
    ]
    for section in Section:
        rows = [it for it in PARAMETERS if it.section is section and not it.no_effect]
        if rows:
            parts += [f"\n{section.value}:\n", *map(_option, rows)]
    by_reason: dict[str, list[str]] = {}
    for parameter in PARAMETERS:
        if parameter.no_effect:
            by_reason.setdefault(parameter.no_effect, []).append(f"--{parameter.name}")
    parts.append("\nOptions of Redis that are accepted without an effect:\n")
    for reason, options in by_reason.items():
        parts.append(_wrapped(f"{', '.join(options)}: {reason}", indent=2, hanging=4))
    return "".join(parts)


def version_text() -> str:
    """Returns the text of `--version`."""
    return f"meridian {meridian_resp.__version__}\n"


def _option(parameter: Parameter) -> str:
    head = f"  --{parameter.name} {parameter.type.placeholder()}"
    text = parameter.text
    if parameter.type.placeholder() == LONG_CHOICE:
        text += f" It is {parameter.type.expectation()}."
    shown = parameter.type.format(parameter.default)
    if shown:
        unit = f" {parameter.unit}" if parameter.unit else ""
        text += f" [{shown}{unit}]"
    body = _wrapped(text, indent=_INDENT, hanging=_INDENT)
    if len(head) + 2 > _INDENT:
        return f"{head}\n{body}"
    return f"{head:<{_INDENT}}{body[_INDENT:]}"


def _wrapped(text: str, *, indent: int, hanging: int) -> str:
    return textwrap.fill(
        text, _WIDTH, initial_indent=" " * indent, subsequent_indent=" " * hanging,
        break_on_hyphens=False,
    ) + "\n"  # fmt: skip
