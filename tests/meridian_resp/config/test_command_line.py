"""The command line and its help. Its rules are those of redis-server 7."""

import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

import meridian_resp
from meridian_resp.config.command_line import (
    Action,
    full_help_text,
    help_text,
    parse_command_line,
    unknown_option,
    version_text,
)
from meridian_resp.config.errors import StartError
from meridian_resp.config.parameter import Section


def options(*arguments: str) -> list[tuple[str, ...]]:
    """The names on a command line, each with its values."""
    assignments = parse_command_line(arguments).assignments
    return [(assignment.name, *assignment.arguments) for assignment in assignments]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (
            ["--save", "900", "1", "--list-max-listpack-size", "-2", "--appendonly"],
            [("save", "900", "1"), ("list-max-listpack-size", "-2"), ("appendonly",)],
        ),
        (["--maxmemory 128mb", '--save ""'], [("maxmemory", "128mb"), ("save", "")]),
        (['--requirepass "a b"', "--hz", "5"], [("requirepass", "a b"), ("hz", "5")]),
        (["--save", "900 1 300 10"], [("save", "900 1 300 10")]),
        (["--save"], [("save", "")]),
        (["--SAVE", "--port", "1"], [("save", ""), ("port", "1")]),
        (
            ["--requirepass", "--secret", "--port", "1"],
            [("requirepass", "--secret"), ("port", "1")],
        ),
        (["--requirepass", "--help"], [("requirepass", "--help")]),
        (["--requirepass", "-"], [("requirepass", "-")]),
        (["--bind 127.0.0.1", "::1"], [("bind", "127.0.0.1", "::1")]),
    ],
)
def test_words_are_assigned_to_options(
    arguments: list[str], expected: list[tuple[str, ...]]
) -> None:
    assert options(*arguments) == expected


@given(st.text())
def test_an_equals_sign_gives_one_value(value: str) -> None:
    assert options(f"--requirepass={value}", "--port", "1") == [
        ("requirepass", value),
        ("port", "1"),
    ]


@pytest.mark.parametrize(
    ("arguments", "file", "reads_standard_input"),
    [
        ([], "", False),
        (["redis.conf"], "redis.conf", False),
        (["-"], "", True),
        (["-", "--port", "1"], "", True),
        (["redis.conf", "--port", "1", "-"], "redis.conf", True),
        (["--config", "meridian.toml"], "meridian.toml", False),
        (["--port", "1", "--config=meridian.toml"], "meridian.toml", False),
    ],
)
def test_files_are_given_first_or_by_name(
    arguments: list[str], file: str, reads_standard_input: bool
) -> None:
    line = parse_command_line(arguments)
    assert (line.file, line.reads_standard_input) == (file, reads_standard_input)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["redis.conf", "other.conf"], "other.conf belongs to no option"),
        (["redis.conf", "--config", "m.toml"], "one configuration file"),
        (["--config"], "--config needs one value"),
        (["--config", ""], "--config needs one value"),
        (["--config", "a", "b"], "--config needs one value"),
        (["-p", "7401"], "-p belongs to no option"),
        (["--"], "-- is not followed by the name of an option"),
        (['--requirepass "secret'], "unbalanced quotes in the value of --requirepass$"),
    ],
)
def test_other_words_are_refused(arguments: list[str], text: str) -> None:
    """The message names the word, but never a password."""
    with pytest.raises(StartError, match=text):
        parse_command_line(arguments)


@pytest.mark.parametrize(
    ("arguments", "action"),
    [
        (["-h"], Action.HELP),
        (["--help"], Action.HELP),
        (["--prot", "1", "--help"], Action.HELP),
        (["--help-all"], Action.HELP_ALL),
        (["-v"], Action.VERSION),
        (["--version"], Action.VERSION),
    ],
)
def test_help_and_version_need_no_other_options(arguments: list[str], action: Action) -> None:
    assert parse_command_line(arguments).action is action


def test_similar_names_are_suggested() -> None:
    assert unknown_option("prot").endswith("did you mean --port?")
    assert "did you mean cache_size_mb" in unknown_option("cache_size", prefix="")
    assert unknown_option("qqqqqq") == "--qqqqqq is not an option of meridian"


def test_the_short_help_fits_a_screen() -> None:
    text = help_text()
    assert text.startswith("usage: meridian")
    assert "--help-all" in text
    assert len(text.splitlines()) <= 50


def test_the_full_help_has_all_sections() -> None:
    text = full_help_text()
    titles = [section.value for section in Section if section is not Section.ENCODINGS]
    positions = [text.index(f"\n{title}:\n") for title in titles]
    assert positions == sorted(positions)
    assert text.index("accepted without an effect") > positions[-1]


def test_help_fits_a_terminal() -> None:
    """No line has more than 96 characters."""
    assert max(map(len, full_help_text().splitlines())) <= 96


def test_examples_of_the_help_are_valid() -> None:
    lines = [line for line in help_text().splitlines() if line.startswith("  meridian")]
    assert len(lines) >= 3
    for line in lines:
        parse_command_line(shlex.split(line.split("   ")[0])[1:])


def test_the_version_is_that_of_the_package() -> None:
    assert version_text() == f"meridian {meridian_resp.__version__}\n"
