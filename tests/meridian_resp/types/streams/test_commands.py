"""The cost of stream commands. compat_tests checks their replies."""

import hashlib
import sys
import time
import timeit
from typing import Any

import pytest

from compat_tests.raw_client import parse
from meridian_resp.types.streams.ids import format_id
from tests.harness.simulated_server import SimulatedServer, request

NAME = "n" * 10_000


@pytest.mark.parametrize(
    "command",
    [
        f"XAUTOCLAIM k {NAME} {NAME} 0 0",
        f"XCLAIM k {NAME} {NAME} 0" + " 1" * 100,
        f"XREADGROUP GROUP {NAME} c STREAMS" + " k" * 100 + " >" * 100,
    ],
    ids=lambda command: command.split()[0],
)
def test_names_are_not_hashed_for_each_id_or_key(
    monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    server, sha256, hashed = SimulatedServer().open(), hashlib.sha256, []

    def counting_sha256(data: bytes) -> Any:
        hashed.append(len(data))
        return sha256(data)

    client = server.connect()
    server.ask(client, *[f"XADD k {number} f v" for number in range(1, 101)])
    server.ask(client, f"XGROUP CREATE k {NAME} 0", f"XREADGROUP GROUP {NAME} c STREAMS k >")
    monkeypatch.setattr(hashlib, "sha256", counting_sha256)
    assert server.ask(client, command).startswith(b"*")
    assert sum(hashed) < 10 * len(NAME)


@pytest.mark.parametrize(
    "command",
    ["XACK k g", "XDEL k", "XCLAIM k g c 0", "XDELEX k IDS 6000", "XACKDEL k g IDS 6000"],
    ids=lambda command: command.split()[0],
)
def test_ids_with_the_same_hash_cost_no_more_than_others(command: str) -> None:
    """Python hashes an integer to its remainder by a prime, so a client can choose the hash."""

    def cost_s(step: int) -> float:
        server = SimulatedServer().open()
        client = server.connect(buffer_bytes=1 << 20)
        ids = [format_id(number * step).decode() for number in range(1, 6001)]
        server.ask(client, *[f"XADD k {one} f v" for one in ids])
        server.ask(client, "XGROUP CREATE k g 0", "XREADGROUP GROUP g c STREAMS k >")

        def run() -> None:
            assert server.ask(client, f"{command} {' '.join(ids)}")[1:7] == b"6000\r\n"

        return timeit.timeit(run, timer=time.thread_time, number=1)  # without garbage collections

    assert cost_s(sys.hash_info.modulus) < 3 * cost_s(sys.hash_info.modulus + 1)


@pytest.mark.parametrize(("pairs", "is_accepted"), [(1024, True), (1025, False)])
def test_an_entry_of_empty_strings_is_accepted_only_if_it_can_be_restored(
    pairs: int, is_accepted: bool
) -> None:
    server = SimulatedServer(value_size_max_bytes=2048).open()
    client = server.connect()
    reply = server.ask(client, request("XADD", "k", "1-1", *["", ""] * pairs))
    assert reply.startswith(b"$3" if is_accepted else b"-ERR too many fields and values")
    if is_accepted:
        payload = parse(server.ask(client, "DUMP k"))
        assert server.ask(client, request("RESTORE", "copy", 0, payload)) == b"+OK\r\n"
