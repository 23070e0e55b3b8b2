"""The cost of stream commands. compat_tests checks their replies."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest

from tests.harness.simulated_server import SimulatedServer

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
