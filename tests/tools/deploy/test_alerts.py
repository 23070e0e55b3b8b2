"""Each alert fires for its fault, and ends with the steps of the runbook.

The rules wait for minutes. So a test scrapes real servers twice, extends these samples to twenty
minutes (gauges keep their value, counters their rate), and promtool evaluates the unchanged rules.
"""

import json
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from compat_tests.ports import free_port
from tests.harness.certificates import OPENSSL, WITHOUT_OPENSSL, Authority
from tests.harness.cluster_processes import wait_until
from tests.harness.monitored_nodes import MonitoredNode, cluster_node, monitored_cluster
from tests.tidy.sources import ROOT
from tools.connection import Connection, ErrorReply
from tools.ctl.__main__ import main as ctl
from tools.local_cluster import form_cluster

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.timeout(180),
    pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed"),
]

DEPLOY = ROOT / "tools/deploy"
RULES = (DEPLOY / "alerts.yml").read_text()
RUNBOOK = dict(
    re.findall(
        r"### Meridian(\w+)\n(.*?)```\n", (ROOT / "docs/troubleshooting.md").read_text(), re.S
    )
)
#: These depend on the machine that runs the tests, so they count only where a test names them.
OF_THE_MACHINE = {"DiskAlmostFull", "SlowRequests"}
Nodes = Sequence[MonitoredNode]
#: What clients do in each second.
Load = Callable[[], object]


def scrape(nodes: Nodes) -> dict[str, float]:
    samples = {}
    for node in nodes:
        try:
            text = node.get("/metrics") + "up 1"
        except OSError:
            text = "up 0"
        for name, labels, value in re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", text, re.M):
            samples[f'{name}{{job="meridian",instance="{node.http}",{labels}}}'] = min(
                float(value), 1e15
            )
    return samples


def evaluate(nodes: Nodes, load: Load, queries: Sequence[str]) -> str:
    """Returns promtool's report of the queries that have a result."""
    before = scrape(nodes)
    load()
    used = set(re.findall(r"\w+", RULES + " ".join(queries)))
    series = []
    for sample, value in scrape(nodes).items():
        if (name := sample.partition("{")[0]) in used:
            is_counter = name.endswith(("_total", "_bucket", "_count", "_sum"))
            step = 60 * (value - before.get(sample, 0)) if is_counter else 0
            series.append({"series": sample, "values": f"{value:f}{step:+f}x20"})
    checks = [{"expr": query, "eval_time": "20m", "exp_samples": []} for query in queries]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump({"rule_files": [str(DEPLOY / "alerts.yml")], "tests": [test]}, file)
        file.flush()
        command = ["promtool", "test", "rules", file.name]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    report = done.stdout + done.stderr
    assert done.returncode == 0 or ("got:" in report and "err:" not in report), report
    return report if done.returncode else ""


def expect(nodes: Nodes, *alerts: str, ended: str = "", load: Load = lambda: None) -> None:
    """Waits until these alerts fire. Without any, waits until none does, including `ended`."""

    def is_so() -> bool:
        report = evaluate(nodes, load, ['ALERTS{alertstate="firing"}'])
        firing = set(re.findall(r'alertname="Meridian(\w+)"', report))
        print("firing:", firing)
        return firing >= set(alerts) if alerts else firing <= OF_THE_MACHINE - {ended}

    wait_until(is_so, 45, f"the alerts are {alerts}", pause_s=0.4)


def follow_runbook(alert: str, asked: MonitoredNode, *faulty: MonitoredNode) -> None:
    """Runs the commands of an entry; the test takes the part of systemd for the faulty nodes."""
    for line in re.findall(r"^\$ (.*)", RUNBOOK[alert], re.M):
        line = line.replace("HOST:7401", str(asked.address))
        line = line.replace("maxclients 20000", "maxclients 400")  # within any limit of files
        program, *arguments = line.replace("/var/lib/meridian", str(asked.directory)).split()
        if program == "meridian-ctl":
            assert ctl(arguments) == 0, line
        elif program == "systemctl":
            for node in faulty:
                if arguments[0] != "start":
                    node.close()
                if arguments[0] != "stop":
                    node.start()
        elif program == "cp":
            shutil.copytree(asked.directory.with_name("backup"), arguments[-1], dirs_exist_ok=True)
        else:
            assert program in ("journalctl", "df"), line


def attempt(node: MonitoredNode, *command: str | int, times: int = 3) -> Load:
    def load() -> None:
        for _ in range(times):
            with suppress(ErrorReply):
                node.call(*command)

    return load


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MonitoredNode]:
    directory = tmp_path_factory.mktemp("server")
    archive = ["--wal-archive-dir", str(directory / "archive")]
    with closing(MonitoredNode(directory / "data", *archive)) as node:
        yield node


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with monitored_cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        expect(nodes)
        yield nodes


def test_rules_are_valid_and_each_has_an_entry_and_a_test() -> None:
    subprocess.run(["promtool", "check", "config", DEPLOY / "prometheus.yml"], check=True)
    alerts = re.findall(r"alert: Meridian(\w+)", RULES)
    assert alerts == list(RUNBOOK)
    assert re.findall(r"troubleshooting.md#meridian(\w+)", RULES) == [a.lower() for a in alerts]
    assert set(re.findall(r'follow_runbook\("(\w+)"', Path(__file__).read_text())) == set(alerts)


def test_too_many_connections(server: MonitoredNode) -> None:
    server.call("CONFIG", "SET", "maxclients", 40)
    with ExitStack() as stack:
        for _ in range(37):
            stack.enter_context(Connection(server.address))
        expect([server], "ConnectionsNearLimit")
        follow_runbook("ConnectionsNearLimit", server)
        expect([server])


def test_memory_limit(server: MonitoredNode) -> None:
    server.call("CONFIG", "SET", "maxmemory", 1)
    writes = attempt(server, "SET", "key", "value")
    expect([server], "OutOfMemory", load=writes)
    follow_runbook("OutOfMemory", server)
    expect([server], load=writes)


def test_slow_scripts(server: MonitoredNode) -> None:
    script = "for i = 1, 2e7 do end"
    expect([server], "SlowRequests", load=attempt(server, "EVAL", script, 0))
    assert json.loads(server.get("/status"))["slow_commands"][0]["command"] == "eval"
    follow_runbook("SlowRequests", server)
    expect([server], ended="SlowRequests", load=attempt(server, "GET", "key"))


def test_archive_that_cannot_be_written(server: MonitoredNode) -> None:
    archive = server.directory.with_name("archive")
    unmounted = archive.rename(archive.with_name("unmounted"))
    archive.touch()
    server.call("SET", "key", "value")
    server.call("SAVE")
    expect([server], "ArchiveFailing")
    follow_runbook("ArchiveFailing", server)
    archive.unlink()
    unmounted.rename(archive)
    expect([server])


def test_segments_that_are_dropped_without_waiting(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    options = ["--wal-archive-dir", str(archive), "--wal-archive-backlog-mb", "0"]
    with closing(MonitoredNode(tmp_path / "data", *options)) as node:
        archive.rename(tmp_path / "unmounted")
        archive.touch()

        def dropped() -> list[str]:
            return re.findall(r"archive_dropped_total \d+", node.get("/metrics"))

        def lose_segment() -> None:
            before = dropped()
            node.call("SET", "key", "value")
            node.call("SAVE")
            wait_until(lambda: dropped() != before, 10, "a segment is dropped")

        expect([node], "ArchiveFailing", load=lose_segment)


def test_damaged_table(server: MonitoredNode) -> None:
    server.call("SET", "precious", "value")
    server.call("SAVE")
    server.stop()
    table = max(server.directory.glob("*.sst"))
    (backup := server.directory.with_name("backup")).mkdir()
    shutil.copy(table, backup)
    table.write_bytes(bytes(16) + table.read_bytes()[16:])
    server.start()
    expect([server], "TableDamaged", load=attempt(server, "GET", "precious"))
    follow_runbook("TableDamaged", server, server)
    assert server.call("GET", "precious") == b"value"
    expect([server])


def test_disk_that_fills_up(tmp_path: Path) -> None:
    mount = f'mount -t tmpfs -o size=32m tmpfs {tmp_path} && exec "$@"'
    launcher = ["unshare", "--map-root-user", "--mount", "sh", "-c", mount, "sh"]
    if subprocess.run([*launcher, "true"], check=False).returncode:
        pytest.skip("a small disk needs user namespaces")
    with closing(MonitoredNode(tmp_path / "data", launcher=launcher)) as node:
        other_file = Path(f"/proc/{node.process.pid}/root{tmp_path}/other")
        with pytest.raises(OSError, match="No space"):
            other_file.write_bytes(bytes(32 << 20))
        expect([node], "DiskAlmostFull")
        expect([node], "WritesRefused", load=attempt(node, "SET", "key", "x" * 400_000))
        follow_runbook("WritesRefused", node)
        follow_runbook("DiskAlmostFull", node)
        other_file.unlink()
        expect([node], ended="DiskAlmostFull")
        assert node.call("SET", "key", "value") == b"OK"


def test_replica_that_its_primary_refuses(server: MonitoredNode, tmp_path: Path) -> None:
    with closing(MonitoredNode(tmp_path / "replica", "--masterauth", "wrong")) as replica:
        replica.call("REPLICAOF", "127.0.0.1", server.address.port)
        expect([replica], "PrimaryLinkDown")
        follow_runbook("PrimaryLinkDown", replica)
        replica.call("CONFIG", "SET", "masterauth", "")
        expect([replica])


@pytest.mark.skipif(OPENSSL is None, reason=WITHOUT_OPENSSL)
@pytest.mark.parametrize("prefix", ["--tls", "--cluster-tls"])
def test_certificate_that_expires_soon(tmp_path: Path, prefix: str) -> None:
    authority = Authority(tmp_path / "authority", days=90)
    files = authority.sign("node", days=13)
    options = [
        f"{prefix}-cert-file", files.certificate, f"{prefix}-key-file", files.key,
        f"{prefix}-ca-cert-file", files.authority,
        *(("--tls-port", str(free_port())) if prefix == "--tls" else ()),
    ]  # fmt: skip
    with closing(cluster_node(tmp_path, "node", *options)) as node:
        form_cluster({node.address: node.gossip_port})
        authority.sign("node", days=15)
        expect([node], "CertificateExpiring")
        follow_runbook("CertificateExpiring", node, node)
        expect([node])


@pytest.mark.parametrize("left_s", [(60, 7200), (7200, 60), (60, 60)])
def test_the_summary_is_about_the_certificate_that_expires_first(
    tmp_path: Path, left_s: tuple[int, int]
) -> None:
    series = [
        {
            "series": f'meridian_{kind}_certificate_remaining_seconds{{instance="a"}}',
            "values": f"{seconds}x20",
        }
        for kind, seconds in zip(("cluster", "tls"), left_s, strict=True)
    ]
    check = {"alertname": "MeridianCertificateExpiring", "eval_time": "20m", "exp_alerts": []}
    test = {"interval": "1m", "input_series": series, "alert_rule_test": [check]}
    path = tmp_path / "test.json"
    path.write_text(json.dumps({"rule_files": [str(DEPLOY / "alerts.yml")], "tests": [test]}))
    command = ["promtool", "test", "rules", str(path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert re.findall("A certificate of a has (.*) left", done.stdout + done.stderr) == ["1m 0s"]


@pytest.mark.extended
def test_datacenter_that_is_down(tmp_path: Path) -> None:
    with (
        closing(cluster_node(tmp_path, "home", "--datacenter", "dc1")) as home,
        closing(cluster_node(tmp_path, "remote", "--datacenter", "dc2")) as remote,
    ):
        form_cluster({node.address: node.gossip_port for node in (home, remote)})
        copies = ["--server", str(home.address), "datacenter", "copies", "dc2", "1", "--wait"]
        assert ctl(copies) == 0
        expect([home, remote])
        remote.close()
        expect([home], "DatacenterBehind")
        follow_runbook("DatacenterBehind", home, remote)
        expect([home, remote])


@pytest.mark.extended
def test_each_query_of_the_dashboard_has_data(cluster: Nodes) -> None:
    def load() -> None:
        for number in range(30):
            cluster[0].call("SET", f"key:{number}", "value")
        for node in cluster:  # any of them may lead the keys, and needs a Bloom filter then
            node.call("SAVE")
        for number in range(30):
            cluster[0].call("GET", f"missing:{number}")
        attempt(cluster[0], "GET")()

    text = (DEPLOY / "grafana-dashboard.json").read_text()
    for variable, value in {"job": "meridian", "instance": ".*", "__rate_interval": "5m"}.items():
        text = text.replace(f"${variable}", value)
    targets = [each for panel in json.loads(text)["panels"] for each in panel.get("targets", ())]
    assert len(targets) > 20
    assert evaluate(cluster, load, [f"absent(({each['expr']}) >= 0)" for each in targets]) == ""


@pytest.mark.extended
def test_node_that_hangs(cluster: Nodes) -> None:
    def stale_replicas() -> float:
        return sum(count for name, count in scrape(others).items() if "replicas_stale" in name)

    *others, hanging = cluster
    before = stale_replicas()
    hanging.process.send_signal(signal.SIGSTOP)
    # The rule needs a high phi for a minute, so also after the node is declared dead.
    wait_until(lambda: 'status="dead"} 1' in others[0].get("/metrics"), 45, "dead", pause_s=0.4)
    expect(others, "NodeUnresponsive", "ReplicasMissing")
    write_to_all = attempt(others[0], "CONSISTENCY", "ALL", "SET", "key", "value", times=1)
    expect(others, "QuorumErrors", load=write_to_all)
    follow_runbook("QuorumErrors", others[0])
    follow_runbook("ReplicasMissing", others[0])
    follow_runbook("NodeUnresponsive", others[0], hanging)
    expect(cluster, load=write_to_all)
    assert stale_replicas() > before


@pytest.mark.extended
def test_majority_that_is_killed(cluster: Nodes) -> None:
    survivor, second, third = cluster
    wait_until(lambda: survivor.get("/readyz") == "ok\n", 30, "it is ready")
    second.close()
    third.close()
    expect(cluster, "NodeDown", "PartitionsUnavailable", "MapFrozen")
    assert survivor.get("/livez") == survivor.get("/readyz") == "ok\n" != survivor.get("/healthz")
    follow_runbook("MapFrozen", survivor)
    follow_runbook("PartitionsUnavailable", survivor, second)
    follow_runbook("NodeDown", survivor, third)
    expect(cluster)


@pytest.mark.extended
def test_node_that_the_others_refuse(cluster: Nodes) -> None:
    outsider = cluster[2]
    outsider.stop()
    outsider.start("--cluster-secret", "not the secret of the others")
    expect(cluster, "ClusterDivided")
    assert outsider.get("/livez") == "ok\n" != outsider.get("/readyz")
    outsider.close()
    outsider.start()
    follow_runbook("ClusterDivided", cluster[0])
    expect(cluster)
    wait_until(lambda: outsider.get("/readyz") == "ok\n", 30, "it is ready")
