"""`meridian-bench run` on a server that has data and a password."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.harness.server_process import running
from tests.tools.answering_server import answering_server, like_redis
from tools.bench.__main__ import main
from tools.bench.client import LoadClient
from tools.bench.profiles import PROFILES
from tools.connection import Address, Connection
from tools.ctl.general import log_in

pytestmark = pytest.mark.process
Output = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    with running(tmp_path_factory.mktemp("data"), "--requirepass", "sesame") as process:
        with log_in(Address(port=process.port), "sesame") as connection:
            connection.call("SET", "key:000000000001", "mine")
            yield connection


def run(address: Address, *options: str) -> int:
    size = ["--seconds", "0.02", "--keys", "250", "--clients", "3"]
    return main(["run", "--server", str(address), "--password", "sesame", *size, *options])


@pytest.mark.parametrize("profile", PROFILES)
def test_profile_runs_and_leaves_the_data_as_it_was(
    server: Connection, profile: str, capsys: Output, tmp_path: Path
) -> None:
    plot = tmp_path / "plot.svg"
    assert run(server.address, "--profile", profile, "--json", "--plot", str(plot)) == 0
    printed = capsys.readouterr().out
    assert "sesame" not in printed
    rows = json.loads(printed)["rows"]
    assert [row["workload"] for row in rows] == list(PROFILES[profile].workloads)
    labels = set(ElementTree.parse(plot).getroot().itertext())
    for row in rows:
        assert (row["errors"], row["first_error"]) == (0, "")
        assert {row["workload"], f"{row['operations_per_s']:,.0f}"} <= labels
    assert server.call("KEYS", "*") == [b"key:000000000001"]
    assert server.call("GET", "key:000000000001") == b"mine"


def test_rate_counts_commands_not_packets(server: Connection) -> None:
    server.call("CONFIG", "RESETSTAT")
    assert run(server.address, "--rate", "1000", "--pipeline", "4") == 0
    # 20 commands in each workload: all are reads in the first, half of them in the second.
    assert server.info("commandstats")["cmdstat_get"].startswith("calls=30,")


def test_keys_are_deleted_after_an_interrupt(
    server: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*arguments: object) -> None:
        assert server.call("DBSIZE") == 251
        raise KeyboardInterrupt

    monkeypatch.setattr(LoadClient, "run_paced", interrupt)
    assert run(server.address, "--rate", "1000") == 130
    assert server.call("DBSIZE") == 1


def test_keys_are_deleted_when_the_terminal_is_closed(server: Connection) -> None:
    screen, terminal = os.openpty()
    words = ["--server", str(server.address), "--password", "sesame", "--keys", "250"]
    command = [sys.executable, "-m", "tools.bench", "run", *words, "--seconds", "60"]
    heed_hangup = partial(signal.signal, signal.SIGHUP, signal.SIG_DFL)
    with subprocess.Popen(command, stderr=terminal, preexec_fn=heed_hangup) as process:
        os.close(terminal)
        shown = b""
        while b"100% reads" not in shown:
            shown += os.read(screen, 4096)
        os.close(screen)
        process.send_signal(signal.SIGHUP)
    assert server.call("DBSIZE") == 1


def test_interrupted_deletion_names_the_keys(
    capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*arguments: object, **options: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(LoadClient, "run", interrupt)
    with answering_server() as server:
        assert main(["run", "--server", str(server.address)]) == 1
    assert "keys named meridian-bench:" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("option", "error"), [("--password", "WRONGPASS"), ("--consistency", "consistency level")]
)
def test_refused_option_ends_the_run(
    server: Connection, capsys: Output, option: str, error: str
) -> None:
    assert run(server.address, option, "wrong") == 1
    assert error in capsys.readouterr().err


def test_errors_are_shown_and_are_not_throughput(capsys: Output) -> None:
    def refuse_reads(command: list[bytes]) -> bytes:
        if command[0] == b"INFO":
            return like_redis(command)
        return b"-NOQUORUM got 1\r\n" if command[0] == b"GET" else b"+OK\r\n"

    with answering_server(refuse_reads) as server:
        run(server.address, "--profile", "cache")
    lines = capsys.readouterr().out.splitlines()
    assert ["hits", "0"] in [line.split()[:2] for line in lines]
    assert "hits: NOQUORUM got 1" in lines
