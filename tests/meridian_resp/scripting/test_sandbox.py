"""Scripts that use Lua in unusual ways get a reply, and do not harm the server."""

from __future__ import annotations

import pytest

from tests.harness.simulated_server import SimulatedServer, request

TOO_MANY = b"too many results to unpack"
FAILING = "setmetatable({err = 'MINE'}, {__index = function() redis.call('no') end})"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("return {unpack({}, 0, 2^31 - 1)}", TOO_MANY),
        ("return {unpack({}, '-2147483648', '2147483647')}", TOO_MANY),
        ("return {unpack({}, 2^31, 2^31 - 1)}", TOO_MANY),
        ("return {unpack({1}, 1 - 2^31)}", TOO_MANY),
        ("return {unpack({[0] = 7, 8}, 0)}", b"*2\r\n:7\r\n:8\r\n"),
        ("redis.log(0 / 0, 'text')", b"Invalid debug level"),
        (f"return {FAILING}", b"-MINE"),
        (f"error({FAILING})", b"-MINE"),
        ("return cjson.encode({redis.call('set', 'a', 1)})", b'[{"ok":"OK"}]'),
        ("return cmsgpack.pack(redis.call('set', 'a', 1))", b"\x81\xa2ok\xa2OK"),
    ],
)
def test_reply(script: str, expected: bytes) -> None:
    server = SimulatedServer().open()
    assert expected in server.ask(server.connect(), request("EVAL", script, 0))
