"""Starting a server: listeners, renamed commands, process limits, shutdown."""

import errno
import gc
import logging
import os
import resource
import signal
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest
import trio

from meridian_resp import app
from meridian_resp.config.redis_values import CommandRename
from meridian_resp.config.settings import Settings
from meridian_resp.server.command_table import renamed_table
from meridian_resp.server.io import Listener
from meridian_resp.server.node import Node
from meridian_resp.server.supervisor import Supervisor
from tests.harness.memory_io import MemoryIo
from tests.harness.server_process import free_port
from tests.harness.simulated_server import line

#: An address for documentation: no machine has it.
UNREACHABLE = "198.51.100.7"


@pytest.fixture(autouse=True)
def _restored_process() -> Iterator[None]:
    """Leave logging, signals, the collector and the limits of the process as they were."""
    root = logging.getLogger()
    handlers, level, thresholds = list(root.handlers), root.level, gc.get_threshold()
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    signals = {
        one: signal.getsignal(one) for one in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
    }
    switch_interval_s = sys.getswitchinterval()
    yield
    sys.setswitchinterval(switch_interval_s)
    for number, handler in signals.items():
        signal.signal(number, handler)
    root.handlers[:] = handlers
    root.setLevel(level)
    gc.set_threshold(*thresholds)
    gc.unfreeze()
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_renamed_commands() -> None:
    """Each line of the settings is done, in order; a chain of renames works."""
    renames = (CommandRename(b"GET", b"x"), CommandRename(b"x", b"y"), CommandRename(b"SET", b""))
    table = renamed_table(renames)
    assert table.find(b"Y") is not None
    assert table.find(b"get") is table.find(b"set") is table.find(b"x") is None


def test_commands_that_do_not_exist_yet_can_be_disabled(caplog: pytest.LogCaptureFixture) -> None:
    disabled = (CommandRename(b"FAILOVER", b""), CommandRename(b"FLUSHALL", b""))
    assert renamed_table(disabled).find(b"flushall") is None
    assert "no command FAILOVER" in caplog.text
    with pytest.raises(ValueError, match="flushal"):
        renamed_table([CommandRename(b"FLUSHAL", b"")])


def test_a_reload_reports_no_readiness_during_the_start_or_the_stop(tmp_path: Path) -> None:
    """logrotate sends SIGHUP at any time, and systemd would start the clients too early."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as service:
        service.bind(str(tmp_path / "notify"))
        supervisor = Supervisor(str(tmp_path / "notify"))
        for report in (supervisor.status, supervisor.ready, supervisor.stopping):
            report("text")
            supervisor.reloading()
            supervisor.reloaded()
        supervisor.status("end")
        words = [
            message.split(b"=")[0] for message in iter(lambda: service.recv(99), b"STATUS=end")
        ]
    assert words == [b"STATUS", b"READY", b"RELOADING", b"READY", b"STOPPING"]


def test_a_logfile_that_cannot_be_opened(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    settings = Settings(logfile=str(tmp_path / "missing" / "meridian.log"))
    assert app.main(settings) == 1
    assert "missing/meridian.log" in capsys.readouterr().err


def test_a_rename_that_cannot_be_done(capsys: pytest.CaptureFixture[str]) -> None:
    assert app.main(Settings(rename_command=(CommandRename(b"nosuch", b"x"),))) == 1
    assert "rename-command: there is no command nosuch" in capsys.readouterr().out


class CollectedListeners:
    """A node and its reactor, as far as opening listeners needs them."""

    def __init__(self) -> None:
        self.io = MemoryIo()
        self.reactor = self
        self.listeners = self
        self.collected: list[Listener] = []

    def add(self, listener: Listener) -> None:
        self.collected.append(listener)


def listen(settings: Settings) -> list[Listener]:
    """The listeners that settings ask for. Raises OSError."""
    collected = CollectedListeners()
    app._listen(cast(Node, collected), settings)
    return collected.collected


def test_listeners(tmp_path: Path) -> None:
    """Every address of `bind` and the Unix socket; addresses with a minus may fail."""
    port = free_port()
    path = str(tmp_path / "m.sock")
    bind = ("127.0.0.1", f"-{UNREACHABLE}")
    listeners = listen(Settings(port=port, bind=bind, unixsocket=path))
    with socket.create_connection(("127.0.0.1", port)), socket.socket(socket.AF_UNIX) as unix:
        unix.connect(path)
    assert len(listeners) == 2
    for listener in listeners:
        listener.close()


def test_an_address_that_must_work() -> None:
    with pytest.raises(OSError, match=rf"can't listen on {UNREACHABLE} port \d+: .* with bind$"):
        listen(Settings(port=free_port(), bind=(UNREACHABLE,)))


def test_a_file_is_no_unix_socket(tmp_path: Path) -> None:
    path = tmp_path / "notes"
    path.write_text("important")
    with pytest.raises(OSError, match=f"cannot listen on unixsocket {path}: "):
        listen(Settings(port=0, unixsocket=str(path)))
    assert path.read_text() == "important"


def test_nothing_to_listen_on() -> None:
    with pytest.raises(OSError, match="set port, or unixsocket"):
        listen(Settings(port=0))


async def test_start_serve_shutdown_and_restart(tmp_path: Path) -> None:
    settings = Settings(
        dir=str(tmp_path), port=free_port(), http_port=0, compaction_workers=0, memtable_size_mb=1
    )
    answers = []
    for command in ("SET a 1", "GET a"):
        async with trio.open_nursery() as nursery:
            codes: list[int] = []

            async def live(codes: list[int] = codes) -> None:
                table = renamed_table(settings.rename_command)
                codes.append(await app.run(settings, table, Supervisor()))

            nursery.start_soon(live)
            with trio.fail_after(20):
                stream = await connected(settings.port)
            await stream.send_all(line(command) + line("SHUTDOWN"))
            answers.append(b"".join([part async for part in stream]))
            await stream.aclose()
        assert codes == [0]
    assert answers == [b"+OK\r\n", b"$1\r\n1\r\n"]


def test_a_directory_of_redis(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A start beside a dump would look as if all keys were lost: it is refused."""
    (tmp_path / "dump.rdb").write_bytes(b"REDIS0010")
    settings = Settings(dir=str(tmp_path), port=free_port(), http_port=0)
    assert app.main(settings) == 1
    assert "contains data of Redis (dump.rdb)" in capsys.readouterr().out
    assert [path.name for path in tmp_path.iterdir()] == ["dump.rdb"]


@pytest.mark.parametrize(
    ("call", "name"),
    [("listdir", "dump.rdb"), ("stat", "backup.manifest"), ("stat", "worker-1.member")],
)
def test_an_io_error_does_not_skip_the_checks_of_the_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str, name: str
) -> None:
    real = getattr(os, call)

    def fail(path: object, **options: object) -> object:
        if path == str(tmp_path):
            if call == "listdir":  # only once, so that no later check fails in its place
                patch.undo()
            raise OSError(errno.EIO, "I/O error")
        return real(path, **options)

    (tmp_path / name).touch()
    settings = Settings(dir=str(tmp_path), port=free_port(), http_port=0)
    with monkeypatch.context() as patch:
        patch.setattr(os, call, fail)
        with pytest.raises(OSError, match=r"I/O error|would be missing"):
            app._engine(settings)


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("backup.manifest", "meridian-ctl restore"),
        ("incomplete.manifest", "meridian-ctl restore"),
        ("segment_0000000001_20260101T000000Z.wal.gz", "meridian-ctl wal restore"),
        ("slot_00000.part", "a backup that has not finished"),
        ("UNFINISHED", "that has not finished"),
    ],
)
def test_a_backup_or_an_archive_is_no_data_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str, advice: str, workers: int
) -> None:
    (tmp_path / name).touch()
    settings = Settings(dir=str(tmp_path), port=free_port(), http_port=0, workers=workers)
    assert app.main(settings) == 1
    assert advice in capsys.readouterr().out
    assert [path.name for path in tmp_path.iterdir()] == [name]


def test_a_node_without_its_storage_files_does_not_start(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "cluster").mkdir()
    (tmp_path / "cluster" / "node").write_text("")
    settings = Settings(dir=str(tmp_path), port=free_port(), http_port=0)
    assert app.main(settings) == 1
    assert "CURRENT is missing, but cluster/node exists" in capsys.readouterr().out
    assert [path.name for path in tmp_path.iterdir()] == ["cluster"]


async def connected(port: int) -> trio.SocketStream:
    """Returns a connection as soon as the server listens."""
    while True:
        try:
            return await trio.open_tcp_stream("127.0.0.1", port)
        except OSError:
            await trio.lowlevel.checkpoint()


def test_a_directory_that_cannot_be_opened(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "file"
    path.write_text("")
    settings = Settings(dir=str(path), port=free_port(), http_port=0)
    assert app.main(settings) == 1
    told = capsys.readouterr().out
    assert f"Meridian cannot run: cannot create the directory of dir: {path}: File exists" in told
    assert "Traceback" not in told


def test_a_full_disk_at_the_start(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(app, "run", run)
    assert app.main(Settings(dir=str(tmp_path))) == 1
    assert f"on device. Make room on the disk of {tmp_path}, then" in capsys.readouterr().out
