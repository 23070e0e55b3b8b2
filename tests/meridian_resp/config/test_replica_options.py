"""The options of a replica."""

from pathlib import Path

import pytest

from meridian_resp.config.component_options import node_secret
from meridian_resp.config.errors import ChangeError, StartError
from meridian_resp.config.loading import load
from meridian_resp.config.replica_parameters import Primary
from meridian_resp.config.rewrite import rewrite


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("--replicaof db1 6379 --cluster-enabled yes", "replicaof is not allowed"),
        ("--replicaof db1 6379 --workers 2", "replicaof is not allowed"),
        ("--tls-replication yes --cluster-enabled yes", "does not encrypt a cluster"),
        ("--tls-replication yes", "needs tls-ca-cert-file"),
        ("--replicaof db1", "a host and a port"),
        ("--slaveof db1 65536", "a host and a port"),
    ],
)
def test_the_start_is_refused(line: str, reason: str) -> None:
    with pytest.raises(StartError) as refusal:
        load(line.split())
    assert reason in refusal.value.problems[0]


@pytest.mark.parametrize(
    ("name", "text"), [("redis.conf", "slaveof db1 1\n"), ("m.toml", 'replicaof = "db1 1"\n')]
)
def test_a_rewritten_file_has_the_role(tmp_path: Path, name: str, text: str) -> None:
    path = tmp_path / name
    path.write_text(text)
    settings = load([str(path)])
    assert settings.replicaof == Primary("db1", 1)
    for primary in (Primary("::1", 2), None, Primary("db3", 3)):
        settings.replicaof = primary
        rewrite(settings)
        assert load([str(path)]).replicaof == primary


def test_in_a_cluster_masterauth_is_the_hidden_secret() -> None:
    assert load(["--masterauth", "x"]).shown(b"masterauth") == b"x"
    settings = load(["--masterauth", "x", "--cluster-enabled", "yes"])
    assert (node_secret(settings), settings.shown(b"primaryauth")) == (b"x", None)
    with pytest.raises(ChangeError):
        settings.change([(b"masterauth", b"y")])


def test_a_cluster_refuses_tls_replication_at_run_time() -> None:
    load([]).change([(b"tls-replication", b"yes")])
    with pytest.raises(ChangeError):
        load(["--cluster-enabled", "yes"]).change([(b"tls-replication", b"yes")])
