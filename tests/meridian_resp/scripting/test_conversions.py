"""Replies as values for Lua."""

from collections.abc import Generator, Iterable

from meridian_resp.scripting.conversions import value_of


def test_a_long_array_reaches_lua_through_python_code() -> None:
    """Otherwise it is one long call of C code, in which a cluster node sends no keepalives."""

    def make_table(items: Iterable[object]) -> object:
        assert isinstance(items, Generator)
        return list(items)

    reply = b"*30000\r\n" + b"$1\r\na\r\n$-1\r\n:1\r\n" * 10_000
    assert value_of(reply, make_table) == [b"a", False, 1] * 10_000
