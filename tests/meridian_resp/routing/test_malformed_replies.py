"""A node checks the replies of other nodes before it joins them."""

import pytest
from trio.abc import Clock

from meridian_resp.routing.connections import Peer
from meridian_resp.routing.messages import ForwardedReply
from tests.harness.joined_servers import KEYS, JoinedServers

A, B, C = KEYS.values()
ONE_KEY = b"*1\r\n$1\r\nk\r\n"
NONSENSE = [b"?\r\n", b"-ERR cut", b":1_0\r\n", b"*4000000000\r\n", b"*1\r\n:1\r\n", b"*-1\r\n"]
#: For each command, a valid reply to one of its parts, and then invalid ones.
REPLIES = {
    "KEYS *": [ONE_KEY, b"*1\r\n$-1\r\n", b"*0\r\n$1\r\nk\r\n", b"*1\r\n$1\r\nkey"],
    "SCAN 0": [b"*2\r\n$1\r\n0\r\n" + ONE_KEY, b"*2\r\n$2\r\n-1\r\n*0\r\n", b"*2\r\n_\r\n*0\r\n"],
    "RANDOMKEY": [b"$1\r\nk\r\n", ONE_KEY],
    "FLUSHALL": [b"+OK\r\n"],
    f"MGET {A} {B}": [ONE_KEY, b"*0\r\n", b"*2\r\n_\r\n_\r\n"],
    f"MSET {A} 1 {B} 1": [b"+OK\r\n"],
    f"DEL {A} {B}": [b":1\r\n", b"*1\r\n", b":-1\r\n"],
}


async def test_a_malformed_part_is_an_error(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, forwarding = servers.connect(4), servers[4].serving.forwarding
    on_replies, forged = forwarding.on_replies, b""

    def forge(peer: Peer, replies: list[ForwardedReply]) -> None:
        on_replies(peer, [ForwardedReply(one.number, forged) for one in replies])

    monkeypatch.setattr(forwarding, "on_replies", forge)
    for command, (valid, *invalid) in REPLIES.items():
        forged = valid
        assert "malformed" not in str(await client.ask(command))
        code = "UNKNOWN" if command.startswith(("FLUSHALL", "MSET", "DEL")) else "ERR"
        cut = [valid[:length] for length in range(len(valid))]
        for forged in (*invalid, *cut, valid * 2, *NONSENSE):
            reply = await client.ask(command)
            assert reply == f"{code} Another node has sent a malformed reply", (command, forged)
