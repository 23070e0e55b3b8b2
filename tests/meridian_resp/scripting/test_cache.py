"""Which scripts stay in the cache."""

import hashlib

import pytest

from tests.harness.simulated_server import SimulatedServer, request


def digest_of(script: str) -> str:
    return hashlib.sha1(script.encode(), usedforsecurity=False).hexdigest()


@pytest.mark.parametrize("command", ["EVAL", "EVALSHA"])
def test_generated_scripts_evict_only_the_least_recently_used(command: str) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    loaded, used, unused = "return -1", "return -2", "return -3"
    server.ask(client, request("SCRIPT", "LOAD", loaded))
    for script in (used, unused):
        server.ask(client, request("EVAL", script, 0))
    use = request(command, used if command == "EVAL" else digest_of(used), 0)
    check = request("SCRIPT", "EXISTS", *map(digest_of, (loaded, used, unused)))
    for number in range(1200):
        server.ask(client, request("EVAL", f"return {number}", 0))
        is_kept = number < 498
        assert server.ask(client, check) == b"*3\r\n:1\r\n:1\r\n:%d\r\n" % is_kept
        if number % 300 == 0:
            assert server.ask(client, use) == b":-2\r\n"
