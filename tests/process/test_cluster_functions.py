"""All nodes of a cluster have the same function libraries."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.harness.cluster_processes import PATIENT, ClusterProcess, cluster_of, form, wait_until
from tests.harness.server_process import Wire
from tests.harness.simulated_server import request

pytestmark = [pytest.mark.process, pytest.mark.slow]


def load(node: ClusterProcess, name: str, result: int, *options: str) -> bytes:
    code = f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
    with Wire(node.socket_path) as wire:
        return wire.ask(request("FUNCTION", "LOAD", *options, code.encode() + b"--\xff"))


def results(nodes: list[ClusterProcess], name: str) -> set[bytes]:
    return {node.ask(f"FCALL {name} {keys}") for keys in ("0", "1 a", "1 b") for node in nodes}


def test_libraries_reach_present_new_and_restarted_nodes(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 4, options=(*PATIENT, "--auto-rebalance", "no")) as nodes:
        *first, late = nodes
        form(first)
        with ThreadPoolExecutor() as pool:
            assert set(pool.map(lambda node: load(node, "f", 1), first)) == {b"f"}
            rivals = list(pool.map(lambda node: load(node, "g", node.number), first))
        assert rivals.count(b"-ERR Library 'g' already exists") == 2
        assert first[0].ask("FLUSHALL") == b"+OK"
        assert results(first, "g") == {b":%d" % rivals.index(b"g")}

        assert (load(late, "f", 7), load(late, "own", 8)) == (b"f", b"own")
        assert late.ask("SAVE") == b"+OK"
        late.kill()
        late.start()
        first[0].ask(f"CLUSTER MEET 127.0.0.1 {late.port} {late.gossip_port}")
        wait_until(lambda: results(nodes, "own") == {b":8"}, 60, "its library is shared")
        assert results(nodes, "f") == {b":1"}
        for result, node in enumerate(nodes, 2):
            assert load(node, "f", result, "REPLACE") == b"f"
            assert results(nodes[::-1], "f") == {b":%d" % result}

        late.stop()
        assert {node.ask("FUNCTION DELETE own") for node in first} == {b"+OK"}
        late.start()
        assert load(late, "h", 1) == b"h"
        assert results(nodes, "own") == {b"-ERR Function not found"}
        late.ask("MULTI", "FUNCTION FLUSH", "EXEC")
        assert results(nodes, "f") == {b":5"}


def test_a_node_that_has_yet_to_join_acknowledges_no_change(tmp_path: Path) -> None:
    """Only the commands of redis-cli --cluster add-node work, until the node has libraries."""
    with cluster_of(tmp_path, 1) as (node,), Wire(node.socket_path) as wire:
        assert load(node, "f", 1) == b"f"
        payload = wire.ask("FUNCTION DUMP")
        assert wire.ask("FUNCTION FLUSH") == b"+OK"
        assert wire.ask("CLUSTER MEET 127.0.0.1 1 1") == b"+OK"  # an unused port
        commands = "FUNCTION FLUSH", "FUNCTION DELETE f", "FUNCTION DUMP", "FCALL f 0"
        replies = [load(node, "f", 2), *map(wire.ask, [*commands, "FT.CREATE i SCHEMA t TEXT"])]
        assert {reply.split()[0] for reply in replies} == {b"-CLUSTERDOWN"}
        assert wire.ask("FUNCTION LIST") == b"*0"
        assert wire.ask(request("FUNCTION", "RESTORE", payload)) == b"+OK"
        assert wire.ask("FCALL f 0") == b":1"
        assert wire.ask("FUNCTION FLUSH") == b"+OK"
