"""Generates random sequences of commands from `commands.grammar`.

A rule is `name = choice | choice || rare choice` and continues in indented lines. A choice is a
list of words:

    word, "", \\x00    one argument; x^70 is 70 times x
    <name>            a choice of that rule; followed by ?, *, + or {n} it is repeated

The rules `number`, `fraction`, `lifetime_s` and `lifetime_ms` are built in. Hypothesis is not used
here because it takes many times longer to generate a command than both servers take to run it.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random

#: Each has a rule for its commands, and one with the suffix `_write` that creates values.
GROUPS = (
    "strings", "bitmaps", "hyperloglogs", "hashes", "lists", "sets", "sorted_sets", "geo",
    "streams", "keys", "long_strings",
)  # fmt: skip
CONNECTIONS = 3

_RARE_SHARE = 0.1
#: Relative lifetimes differ by at least this, so EXPIRE GT and LT do not depend on the clock.
_LIFETIME_STEP_S = 500
_REPEATS = {"": (1,), "?": (0, 1), "*": (0, 0, 1, 1, 2, 3), "+": (1, 1, 2, 3, 4)}


@dataclass(frozen=True)
class Step:
    """A command and the index of the connection that sends it."""

    connection: int
    command: list[bytes]
    is_in_script: bool = False
    #: The keys that the script declares.
    script_keys: Sequence[bytes] = ()


@dataclass(frozen=True)
class _Reference:
    rule: str
    repeats: tuple[int, ...]


def _parse_word(word: str) -> bytes | _Reference:
    if match := re.fullmatch(r"<(\w+)>(.*)", word):
        return _Reference(match[1], _REPEATS.get(match[2]) or (int(match[2].strip("{}")),))
    text, _, count = word.strip('"').partition("^")
    return text.encode().decode("unicode_escape").encode("latin-1") * int(count or 1)


def _parse(text: str) -> dict[str, list[list[list[bytes | _Reference]]]]:
    """Returns the usual and, if there are any, the rare choices of each rule."""
    return {
        name: [
            [[_parse_word(word) for word in choice.split()] for choice in part.split("|")]
            for part in body.split("||")
        ]
        for name, body in re.findall(r"^(\w+) = (.*(?:\n .*)*)", text, re.MULTILINE)
    }


TEXT = Path(__file__).with_name("commands.grammar").read_text(encoding="ascii")
_RULES = _parse(TEXT)


class Generator:
    """Generates the same sequences for the same seed."""

    def __init__(self, seed: int | str) -> None:
        self._random = Random(seed)
        self._lifetimes = 0

    def sequence(self, group: str, length: int = 100) -> list[Step]:
        """Returns commands of one group, mixed with some others, transactions and scripts."""
        random = self._random
        other = random.choice(GROUPS)
        rules = (group, f"{group}_write", other, f"{other}_write", "keys", "connection")
        return [
            Step(
                random.choice((0, 0, 0, 1, 1, 2)),
                self._expand(rule),
                is_in_script=rule != "connection" and random.random() < _RARE_SHARE,
            )
            for rule in random.choices(rules, (60, 20, 3, 2, 7, 8), k=length)
        ]

    def _expand(self, rule: str) -> list[bytes]:
        random = self._random
        if rule == "number":
            return [b"%d" % random.getrandbits(10)]
        if rule == "fraction":
            return [b"%.4f" % random.uniform(-80, 80)]
        if rule in ("lifetime_s", "lifetime_ms"):
            self._lifetimes += 1
            seconds = random.choice((0, 10**8)) + _LIFETIME_STEP_S * self._lifetimes
            return [b"%d" % (seconds if rule == "lifetime_s" else seconds * 1000)]
        words = []
        for word in random.choice(_RULES[rule][-1 if random.random() < _RARE_SHARE else 0]):
            if isinstance(word, bytes):
                words.append(word)
            else:
                for _ in range(random.choice(word.repeats)):
                    words += self._expand(word.rule)
        return words
