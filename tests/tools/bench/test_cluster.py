"""`meridian-bench cluster`, and its load for etcd."""

import base64
import json
import os
from contextlib import closing
from functools import partial
from http.client import HTTPConnection

import pytest

from tools.bench import etcd
from tools.bench.__main__ import main
from tools.bench.accounting import descendants
from tools.bench.client import LoadClient
from tools.bench.workload import pipelined

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.skipif(not etcd.is_installed("etcd"), reason="etcd is not installed"),
]


@pytest.mark.extended
def test_both_clusters_are_measured_and_stopped(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ETCD_ELECTION_TIMEOUT", "4000")  # an election fails requests
    before = set(descendants(os.getpid()))
    size = ["--seconds", "0.03", "--keys", "50", "--clients", "2", "--pipeline", "2"]
    patient = ["--option", "quorum-timeout=10000", "--option", "cluster-forward-timeout=15000"]
    assert main(["cluster", *size, *patient, "--levels", "one,quorum"]) == 0
    rows = [line.split() for line in capsys.readouterr().out.splitlines()[-7:]]
    assert [" ".join(row[:3]) for row in rows] == [
        "meridian ONE SET", "meridian ONE GET", "meridian QUORUM SET", "meridian QUORUM GET",
        "etcd linearizable put", "etcd serializable get", "etcd linearizable get",
    ]  # fmt: skip
    for row in rows:
        by_node = [int(each) for each in row[6].split("+")]
        assert len(by_node) == 3
        assert 0 < float(row[5]) == pytest.approx(sum(by_node), abs=2)
    assert set(descendants(os.getpid())) <= before


def test_etcd_stores_what_is_sent_and_its_refusals_count_as_errors() -> None:
    value = bytes(range(200))
    requests = [etcd.put(key, value) for key in (b"a", b"", b"b", b"b")]
    with etcd.etcd_cluster("etcd", 1) as [node]:
        with closing(LoadClient(node.address, 1, partial(etcd.GrpcCodec, "Put"))) as client:
            result = client.run(pipelined(requests, 3))
        with closing(HTTPConnection(str(node.address))) as gateway:
            gateway.request("POST", "/v3/kv/range", b'{"key": "%b"}' % base64.b64encode(b"b"))
            [stored] = json.load(gateway.getresponse())["kvs"]
    assert (result.latencies.total, result.errors) == (4, 1)
    assert (base64.b64decode(stored["value"]), stored["version"]) == (value, "2")
