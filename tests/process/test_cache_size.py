"""Files and buffers follow `maxmemory`."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from compat_tests.both import wait_until
from compat_tests.raw_client import RawClient
from compat_tests.servers import meridian_server


@pytest.mark.process
def test_a_cache_stays_small_on_disk_and_survives_a_kill(tmp_path: Path) -> None:
    def is_small() -> bool:
        try:
            return sum(path.stat().st_size for path in tmp_path.rglob("*")) < 16 << 20
        except FileNotFoundError:
            return False

    server = meridian_server(tmp_path, "--maxmemory-policy", "allkeys-lru")
    server.start()
    try:
        with closing(RawClient(server.address, timeout_s=60)) as client:
            assert client.value("CONFIG", "SET", "maxmemory", "4mb") == b"OK"
            for number in range(300):
                assert client.value("SET", number, os.urandom(100_000)) == b"OK"
            wait_until(is_small, 50, "the data directory")
            # The open segment grows beyond its preallocated size.
            client.value("CONFIG", "SET", "maxmemory", 0)
            for number in range(6):
                assert client.value("SET", number, os.urandom(1_000_000)) == b"OK"
            digest = client.value("DEBUG", "DIGEST")
            assert len(digest) == 40
        server.kill()
        server.start()
        with closing(RawClient(server.address, timeout_s=60)) as client:
            assert client.value("DEBUG", "DIGEST") == digest
    finally:
        server.kill()
