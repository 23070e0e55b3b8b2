"""The tools that copy data report what a server or file cannot give them."""

import io
import itertools
import os
import re
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import redis

from compat_tests.ports import free_port
from meridian_resp.transfer.psync import LinkError
from tests.harness.cluster_processes import cluster_of, wait_until
from tests.harness.server_process import PATIENCE_S, running
from tests.tools.answering_server import answering_server
from tests.tools.ctl.test_rdb_files import file_of
from tests.tools.ctl.transfers import LIBRARY, client_of, ctl, port_of
from tools.connection import Address, Answer, Connection, ErrorReply, Request, encode_request
from tools.ctl.__main__ import main
from tools.ctl.backup.fetching import Fetching
from tools.ctl.output import Failure
from tools.ctl.progress import Pace
from tools.ctl.transfer.following import Following
from tools.ctl.transfer.server import Server
from tools.ctl.transfer.snapshots import Import, export

Capture = pytest.CaptureFixture[str]
DOCUMENT = Path(__file__).parents[3] / "docs" / "backup.md"


def test_a_replica_is_read_only_with_its_link_and_never_written(
    single: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    single.set("key", 1)
    options = "--replicaof", f"127.0.0.1 {free_port()}", "--replica-read-only", "no"
    with running(tmp_path / "data", *options) as server, client_of(server.port) as replica:
        for command in ("backup", "export"):
            assert ctl(replica, command, tmp_path / command) == 1
            assert "REPLICAOF NO ONE" in capsys.readouterr().err
        replica.replicaof("127.0.0.1", port_of(single))
        wait_until(lambda: b"link_status:up" in replica.info("replication"), PATIENCE_S, "a link")
        for command, loading in (("backup", "restore"), ("export", "import")):
            assert ctl(replica, command, tmp_path / command) == 0
            assert " 1 key," in capsys.readouterr().out
            assert ctl(replica, loading, "--replace", tmp_path / command) == 1
            assert "is a replica" in capsys.readouterr().err


def test_a_server_without_the_command_client_takes_keys(
    single: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    single.set("key", 1)
    options = "--rename-command", "CLIENT", ""
    with running(tmp_path / "data", *options) as server, client_of(server.port) as target:
        for command, loading in (("backup", "restore"), ("export", "import")):
            assert ctl(single, command, tmp_path / command) == 0
            assert ctl(target, loading, tmp_path / command) == 0
            assert "going on without checking" in capsys.readouterr().err
            assert target.getdel("key") == b"1"


@pytest.mark.parametrize("first", ["restore", "import"])
@pytest.mark.parametrize("second", ["restore", "import"])
def test_two_tools_that_both_find_the_server_empty_do_not_mix_their_keys(
    single: redis.Redis, tmp_path: Path, capsys: Capture, first: str, second: str
) -> None:
    saving = {"restore": "backup", "import": "export"}
    for name, command in (("first", first), ("second", second)):
        single.set(name, 1)
        assert ctl(single, saving[command], tmp_path / name) == 0
        single.delete(name)
    codes: list[int] = []
    used_databases = Server.used_databases
    checks_left = iter(range(2 if first == "restore" else 1, -100, -1))

    def start_second_after_last_check(server: Server) -> list[int]:
        found = used_databases(server)
        if next(checks_left) == 1:
            codes.append(ctl(single, second, tmp_path / "second"))
        return found

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Server, "used_databases", start_second_after_last_check)
        assert ctl(single, first, tmp_path / "first") == 0
    assert codes == [1]
    assert "another import or restore is connected" in capsys.readouterr().err
    assert single.keys() == [b"first"]


def test_an_export_says_that_it_lacks_the_indexes(
    single: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    assert ctl(single, "export", tmp_path / "without") == 0
    assert "note" not in capsys.readouterr().out
    single.execute_command("FT.CREATE books SCHEMA title TEXT")
    assert ctl(single, "export", tmp_path / "with") == 0
    assert "leaves out the search indexes" in capsys.readouterr().out


def test_a_node_outside_any_cluster_does_not_replace_an_export_with_an_empty_one(
    tmp_path: Path, capsys: Capture
) -> None:
    (path := tmp_path / "dump.rdb").write_bytes(b"earlier")
    with cluster_of(tmp_path, 1) as (node,), client_of(node.port) as client:
        assert ctl(client, "export", "--replace", path) == 1
        assert "belongs to no cluster" in capsys.readouterr().err
        assert path.read_bytes() == b"earlier"
        assert ctl(client, "form") == 0
        assert ctl(client, "export", "--replace", path) == 0
        assert "unassigned" not in capsys.readouterr().out
        client.execute_command("ACL SETUSER default -cluster|info")
        assert ctl(client, "export", "--replace", path) == 0
        assert "going on without checking" in capsys.readouterr().err


def test_an_export_asks_for_functions_when_the_node_serves_keys(single: redis.Redis) -> None:
    """A node that is about to join has no functions. Its SCAN waits for the cluster map."""

    class Joining(Server):
        def used_databases(self) -> list[int]:
            single.function_load(LIBRARY)
            return []

    with Connection(Address(port=port_of(single))) as connection:
        list(export(Joining(connection, Pace()), file := io.BytesIO()))
    assert b"register_function" in file.getvalue()


def test_the_documented_permissions_suffice_for_indexes(
    single: redis.Redis, tmp_path: Path
) -> None:
    single.function_load(LIBRARY)
    single.execute_command("FT.CREATE books SCHEMA title TEXT")
    single.execute_command("FT.ALIASADD novels books")
    assert ctl(single, "backup", tmp_path / "b") == 0
    (text,) = re.findall(r"\* A user needs (.*?)\n\n", DOCUMENT.read_text(), re.DOTALL)
    single.execute_command("ACL SETUSER loader on >word " + " ".join(re.findall("`(.*?)`", text)))
    login = "--user", "loader", "--password", "word"
    assert ctl(single, *login, "restore", "--replace", tmp_path / "b") == 0


def test_verify_names_the_directories_of_workers(tmp_path: Path, capsys: Capture) -> None:
    (tmp_path / "worker-1").mkdir()
    assert main(["verify", str(tmp_path)]) == 1
    assert str(tmp_path / "worker-1") in capsys.readouterr().err


def test_an_import_is_not_idle_while_it_reads_its_file(single: redis.Redis) -> None:
    """A server with the option `timeout` would close the connection."""
    expired = b"".join([b"\xfc" + bytes(8) + b"\0\1%c\1v" % name for name in b"abc"])
    with Connection(Address(port=port_of(single))) as connection:
        pace = Pace(clock=itertools.count(0, 10).__next__)
        work = Import(Server(connection, pace), io.BytesIO(file_of(expired)))
        for step in (work.check, work.run):
            single.config_resetstat()
            list(step())
            # One for each key, and one for the fsync.
            assert b"cmdstat_ping:calls=4," in single.info("commandstats")


def test_a_long_wait_for_the_server_is_explained_once(
    single: redis.Redis, capsys: Capture
) -> None:
    slept: list[float] = []
    with Connection(Address(port=port_of(single))) as connection:
        server = Server(connection, Pace(sleep=slept.append, clock=lambda: sum(slept)))
        with pytest.raises(ErrorReply, match="CLUSTERDOWN"):
            server.call("EVAL", "return {err = 'CLUSTERDOWN no leader'}", 0)
    assert capsys.readouterr().err == "trying again for up to 60 s in all: CLUSTERDOWN no leader\n"


@pytest.mark.parametrize("command", ["INFO", "CONFIG", "TIME"])
def test_an_export_waits_for_a_long_script(command: str, tmp_path: Path) -> None:
    """A script begins before each request with this command, and ends when the export waits."""
    scripts: list[Request] = []
    with running(tmp_path, "--busy-reply-threshold", "1") as process:
        author, other = process.connect(), process.connect()

        class Interrupted(Connection):
            def pipeline(self, requests: Sequence[Request]) -> Iterator[Answer | ErrorReply]:
                if requests and requests[0][0] == command and requests[0] not in scripts:
                    scripts.append(requests[0])
                    author.send(encode_request("EVAL", "while true do end", 0))
                    wait_until(lambda: b"BUSY" in other.ask("PING"), PATIENCE_S, "BUSY")
                return super().pipeline(requests)

        def kill_script(_: float) -> None:
            assert other.ask("SCRIPT KILL") == b"+OK"
            assert b"killed" in author.reply()

        with author, other, Interrupted(Address(port=process.port)) as connection:
            assert other.ask("SET key exported") == b"+OK"
            list(export(Server(connection, Pace(sleep=kill_script)), file := io.BytesIO()))
    assert scripts
    assert b"exported" in file.getvalue()


def test_a_full_disk_is_a_passing_error_only_in_a_cluster(single: redis.Redis) -> None:
    slept: list[float] = []
    script = "return redis.call('incr', 'tries') > 2 or {err = 'MISCONF no space'}"
    with Connection(Address(port=port_of(single))) as connection:
        server = Server(connection, Pace(sleep=slept.append, clock=lambda: sum(slept)))
        with pytest.raises(ErrorReply, match="MISCONF"):
            server.call("EVAL", script, 0)
        server.is_cluster = True
        assert (server.call("EVAL", script, 0), len(slept)) == (1, 1)


def follow_transaction(port: int, *commands: Request) -> list[str]:
    """Lets an import apply a transaction from a fake Redis; returns what it prints."""
    data = b"".join([encode_request(*one) for one in [("MULTI",), *commands, ("EXEC",)]])
    pieces = iter([data])

    def take(_: float) -> bytes:
        if piece := next(pieces, None):
            return piece
        raise LinkError("Redis has closed the connection")

    stream: Any = SimpleNamespace(
        offset=0, applied=0, received=0, acknowledge=lambda _: None, take=take
    )
    with Connection(Address(port=port)) as connection:
        server = Server(connection, Pace())
        following = Following(server, stream, stream, Import(server, io.BytesIO()))
        return [line.text for line in following.run(lambda: False)]


def test_an_import_follows_a_transaction_above_the_limit(tmp_path: Path) -> None:
    with (
        running(tmp_path, "--transaction-size-max-bytes", "1mb") as server,
        client_of(server.port) as client,
    ):
        lines = follow_transaction(server.port, *[("SADD", "s", n) for n in range(10_000)])
        assert "are applied command by command" in lines[0]
        assert client.scard("s") == 10_000
        assert "note" not in "".join(follow_transaction(server.port, ("SREM", "s", 1)))
        assert b"cmdstat_exec:calls=1," in client.info("commandstats")
        with pytest.raises(Failure, match="a transaction of Redis writes more than 1048576 bytes"):
            follow_transaction(server.port, ("SUNIONSTORE", "copy", "s"))


def test_an_import_reads_the_replies_of_a_large_transaction_as_it_sends_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the server may stop reading, and both wait for each other."""
    pipeline, counts = Connection.pipeline, list[int]()

    def count(it: Connection, requests: Sequence[Request]) -> Iterator[Answer | ErrorReply]:
        counts.append(len(requests))
        return pipeline(it, requests)

    monkeypatch.setattr(Connection, "pipeline", count)
    with running(tmp_path, "--transaction-size-max-bytes", "1mb") as server:
        follow_transaction(server.port, *[("APPEND", "k", "v" * 100)] * 5000)
        with server.connect() as wire:
            assert wire.ask("STRLEN k") == b":500000"
    assert max(counts) < 600


def test_an_import_is_not_idle_while_redis_is_quiet(single: redis.Redis) -> None:
    quiet: Any = SimpleNamespace(
        offset=0, applied=0, received=0, acknowledge=lambda _: None, take=lambda _: b""
    )
    with Connection(Address(port=port_of(single))) as connection:
        server = Server(connection, Pace(clock=itertools.count(0, 10).__next__))
        lines = Following(server, quiet, quiet, Import(server, io.BytesIO())).run(lambda: False)
        single.config_resetstat()
        list(itertools.islice(lines, 3))
        assert b"cmdstat_ping:calls=3," in single.info("commandstats")


def test_a_backup_gives_up_at_once_if_the_server_never_answers(tmp_path: Path) -> None:
    """That is what a TLS port does if `--tls` is missing."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def connect() -> Connection:
            connection = Connection(Address(port=listener.getsockname()[1]))
            listener.accept()[0].close()
            return connection

        with pytest.raises(Failure, match="--tls"):
            next(Fetching(connect, str(tmp_path), Pace(), 0).run())


def test_an_export_that_fails_at_once_says_that_it_has_no_file(
    tmp_path: Path, capsys: Capture
) -> None:
    with answering_server(lambda _: b"") as server:
        assert main(["--server", str(server.address), "export", str(tmp_path / "f")]) == 1
    assert capsys.readouterr().err.endswith("closed the connection. No file was written\n")


@pytest.mark.parametrize("login", [(), ("--password", "word"), ("--tls",)], ids=str)
@pytest.mark.parametrize("command", ["backup", "export"])
def test_a_wait_for_a_stopped_server_is_explained_once(
    command: str,
    login: tuple[str, ...],
    tmp_path: Path,
    capsys: Capture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The kernel accepts connections for a stopped process."""
    monkeypatch.setattr("tools.connection.SLOW_S", 0.01)
    monkeypatch.setattr("tools.ctl.commands.backup.TIMEOUT_S", 0.1)
    monkeypatch.setattr("tools.ctl.commands.transfer.TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        assert main(["--server", address, *login, command, str(tmp_path / "f")]) == 1
    remark, failure = capsys.readouterr().err.splitlines()
    assert remark == f"waiting for a reply from {address}, for up to 0.1 s in all"
    assert "timed out" in failure


def test_an_export_that_is_interrupted_in_its_rename_does_not_deny_the_file(
    single: redis.Redis, tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def replace(source: str, target: str) -> None:
        os.rename(source, target)
        raise KeyboardInterrupt

    (path := tmp_path / "f").write_bytes(b"earlier")
    monkeypatch.setattr(os, "replace", replace)
    assert ctl(single, "export", "--replace", path) == 130
    assert "either unchanged or complete" in capsys.readouterr().err
    assert path.read_bytes().startswith(b"REDIS")


def test_an_export_keeps_a_file_that_has_appeared_meanwhile(
    single: redis.Redis, tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "dump.rdb"
    monkeypatch.setattr(Server, "require_current", lambda _: path.write_bytes(b"of Redis"))
    assert ctl(single, "export", path) == 1
    assert "--replace overwrites a regular file. No file was written" in capsys.readouterr().err
    assert [one.read_bytes() for one in tmp_path.iterdir()] == [b"of Redis"]
