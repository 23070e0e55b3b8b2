"""Search indexes on a Meridian replica of Meridian, through restarts and changes of the roles."""

import shlex
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any

import pytest

from compat_tests.raw_client import RawClient
from compat_tests.servers import meridian_server
from compat_tests.test_replicas import Linked
from tests.harness.searching import pairs
from tests.meridian_resp.search.test_model import CREATE, draw_write
from tests.process.test_replicaof import Servers, restart

pytestmark = [pytest.mark.process, pytest.mark.slow]

CHANGES = [
    "FT.ALIASUPDATE alias hash", "FT.ALIASUPDATE alias json", "FT.ALIASDEL alias",
    "FT.ALTER hash SCHEMA ADD t AS again TAG", "FT.SYNUPDATE hash 1 red grey",
]  # fmt: skip
QUERIES = [
    "FT.SEARCH {} * SORTBY n RETURN 3 t g n", "FT.SEARCH {} 'red | blue' WITHSCORES NOCONTENT",
    "FT.SEARCH {} @again:{{red}} NOCONTENT", "FT.AGGREGATE {} * GROUPBY 1 @n REDUCE COUNT 0",
]  # fmt: skip


class _WithoutPayloads:
    """Makes the RESTORE of `draw_write` fail."""

    def ask(self, command: object) -> None:
        return None


def write(client: RawClient, random: Random) -> None:
    """Leaves out expiry, which could come between the replies of the two servers."""
    commands = [one for _ in range(25) for one in draw_write(random, _WithoutPayloads())]
    client.pipeline([one for one in commands if "PEXPIRE" not in one[0]])
    client.pipeline([shlex.split(one) for one in (*CREATE, random.choice(CHANGES))])


def results(client: RawClient) -> list[Any]:
    names = "hash", "json", "alias"
    found = client.pipeline([shlex.split(one.format(n)) for n in names for one in QUERIES])
    for name in client.value("FT._LIST"):
        facts = pairs(client.value("FT.INFO", name))
        found += [name, facts[b"attributes"], facts[b"num_docs"], facts[b"hash_indexing_failures"]]
    return found


def compare(linked: Linked, random: Random, meanwhile: Callable[[], object] = int) -> None:
    for event in (meanwhile, int, int, int):
        write(linked.writer, random)
        event()
        linked.wait_caught_up()
        assert results(linked.reader) == results(linked.writer)


def test_a_replica_has_the_results_of_its_primary(tmp_path: Path) -> None:
    random = Random(1)
    with ExitStack() as stack:
        servers = Servers(tmp_path, stack)
        first, second = servers.start(meridian_server), servers.start(meridian_server)
        linked = servers.link(first, second)
        linked.reader.do("FT.CREATE", "own", "SCHEMA", "n", "TAG")
        compare(linked, random, linked.attach)
        compare(linked, random, lambda: restart(linked))
        assert linked.reader.do("FT.ALIASADD", "other", "hash").startswith(b"-READONLY")

        before = results(linked.writer)
        assert linked.reader.value("FT.SEARCH", "hash", "*", "LIMIT", 0, 0) != [0]
        linked.reader.do("REPLICAOF", "NO", "ONE")
        assert results(linked.reader) == before
        linked.writer.do("FT.CREATE", "lost", "SCHEMA", "n", "TAG")
        swapped = servers.link(second, first)
        compare(swapped, random, swapped.attach)
        assert swapped.reader.value("FT._LIST") == [b"hash", b"json"]
