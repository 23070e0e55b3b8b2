"""Tests of the pieces that records share."""

from meridian_resp.commands import declarations
from meridian_resp.commands.declarations import integer, word
from meridian_resp.session.registry import Keys


def test_a_token_is_its_name_in_upper_case() -> None:
    made = word("keepttl", since="6.0.0")
    assert (made.type, made.token, made.since) == ("pure-token", "KEEPTTL", "6.0.0")
    assert not made.optional


def test_integers_may_follow_a_word() -> None:
    assert (integer("count").type, integer("count").token) == ("integer", None)
    assert integer("count", "COUNT", optional=True).token == "COUNT"


def test_key_specifications_say_one_kind_of_access() -> None:
    specs = [value for value in vars(declarations).values() if isinstance(value, Keys)]
    assert len(specs) >= 8
    for spec in specs:
        assert spec.flags[0] in ("RO", "RW", "OW", "RM")
        assert not set(spec.flags[1:]) & {"RO", "RW", "OW", "RM"}
