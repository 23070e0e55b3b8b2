"""The options that every command has."""

import argparse

import pytest

from tools.ctl.__main__ import parser
from tools.ctl.general import add_general, address


def test_what_is_suppressed_is_left_as_it_was() -> None:
    none = argparse.SUPPRESS
    parser = argparse.ArgumentParser()
    add_general(parser, server=none, user=none, password=none, json=none)
    assert vars(parser.parse_args([])) == {}
    assert parser.parse_args(["--json"]).json is True


def test_a_wrong_address_is_named() -> None:
    with pytest.raises(argparse.ArgumentTypeError, match="65535"):
        address("host:70000")


@pytest.mark.parametrize(
    "words",
    [
        ["--json", "settings", "get"],
        ["settings", "--json", "get"],
        ["settings", "get", "--json"],
        ["--json", "nodes"],
        ["nodes", "--json"],
    ],
)
def test_general_options_are_accepted_at_any_position(words: list[str]) -> None:
    assert parser().parse_args(words).json is True
