"""The server as a process: how it starts, refuses to start, and ends."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.harness.cluster_processes import wait_until
from tests.harness.server_process import PATIENCE_S, Wire, free_port, launch, running
from tests.harness.simulated_server import line, request

pytestmark = pytest.mark.process


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_gracefully(number: signal.Signals, tmp_path: Path) -> None:
    """Exit code 0, the log synced, what was written is there after the next start."""
    with running(tmp_path, "--appendfsync", "no") as server:
        with server.connect() as wire:
            assert wire.ask("SET a 1") == b"+OK"
            assert server.stop(number) == 0
            assert wire.socket.recv(10) == b""
        assert "The log is synced and closed" in server.log[-1]
        assert "Traceback" not in "".join(server.log)
    with running(tmp_path) as server, server.connect() as wire:
        assert wire.ask("GET a") == b"1"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_during_the_start(number: signal.Signals, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "stdin")
    server = launch(tmp_path / "data", str(tmp_path / "stdin"))  # waits for its redis.conf
    with (tmp_path / "stdin").open("w"):  # both ends are open: the process is in `main`
        assert server.stop(number) == 0
    told = "".join(server.log)
    assert f"Ended immediately by {number.name}" in told
    assert "Traceback" not in told


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_while_python_exits_keeps_the_exit_code(number: signal.Signals) -> None:
    """Python removes its signal handlers before it frees the objects of modules."""
    program = f"""if True:
        import os, sys
        from meridian_resp.__main__ import main

        class Late:
            def __del__(self, kill=os.kill, process=os.getpid()):
                kill(process, {number.value})

        late = Late()
        sys.exit(main(["--version"]))"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE_S)


def test_a_second_signal_ends_the_process_in_an_endless_script(tmp_path: Path) -> None:
    with running(tmp_path, "--busy-reply-threshold", "1") as server, server.connect() as author:
        assert author.ask("SET a before") == b"+OK"
        author.send(request("EVAL", "redis.call('set', 'a', 'half') while true do end", 0))
        with server.connect() as other:
            wait_until(lambda: other.ask("PING").startswith(b"-BUSY"), PATIENCE_S, "BUSY")
        server.process.send_signal(signal.SIGINT)
        assert server.stop() == 1
    with running(tmp_path) as server, server.connect() as wire:
        assert wire.ask("GET a") == b"before"


def test_the_log_has_the_ready_line_of_redis_once(tmp_path: Path) -> None:
    """Test fixtures and containers wait for this line, and some count it."""
    with running(tmp_path) as server:
        assert server.stop() == 0
    assert "".join(server.log).count("Ready to accept connections\n") == 1


def test_a_closed_standard_output_keeps_the_exit_code(tmp_path: Path) -> None:
    server = launch(tmp_path, environment={"PYTHONUNBUFFERED": ""})
    server.wait_ready()
    assert server.process.stdout is not None
    server.process.stdout.close()
    server.process.terminate()
    assert server.process.wait(PATIENCE_S) == 0


def test_a_hangup_opens_the_log_again(tmp_path: Path) -> None:
    path = tmp_path / "meridian.log"
    options = ("--logfile", str(path), "--supervised", "systemd")
    with service_socket(tmp_path / "notify") as (service, environment):
        server = launch(tmp_path / "data", *options, environment=environment)
        assert service.recv(1000).startswith(b"READY=1\nSTATUS=")
        path.rename(tmp_path / "meridian.log.1")
        server.process.send_signal(signal.SIGHUP)
        assert service.recv(1000).startswith(b"RELOADING=1\nMONOTONIC_USEC=")
        assert service.recv(1000) == b"READY=1"
        assert "SIGHUP" in path.read_text()
        with server.connect() as wire:
            assert wire.ask("PING") == b"+PONG"
        assert server.stop() == 0
        assert service.recv(1000).startswith(b"STOPPING=1\nSTATUS=")


def test_a_failed_start_is_reported_to_systemd(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with service_socket(f"@meridian-{os.getpid()}") as (service, environment):
        server = launch(tmp_path / "file", environment=environment)
        assert server.wait_end() == 1
        assert service.recv(1000).startswith(b"STATUS=Cannot run: cannot create the directory")


@contextmanager
def service_socket(address: Path | str) -> Iterator[tuple[socket.socket, dict[str, str]]]:
    """The socket on which a service manager listens, and the environment that names it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as service:
        service.settimeout(PATIENCE_S)
        service.bind(str(address).replace("@", "\0"))
        yield service, {"NOTIFY_SOCKET": str(address)}


def test_shutdown_by_command(tmp_path: Path) -> None:
    """SHUTDOWN ends the connection without a reply and the process with 0."""
    with running(tmp_path) as server, server.connect() as wire:
        wire.send("SET a 1", "SHUTDOWN")
        assert wire.read(100) == b"+OK\r\n"
        assert server.wait_end() == 0


def test_pidfile_exists_while_the_server_runs(tmp_path: Path) -> None:
    file = tmp_path / "pid"
    with running(tmp_path, "--pidfile", str(file)) as server:
        assert file.read_text() == f"{server.process.pid}\n"
        assert server.stop() == 0
    assert not file.exists()


def test_the_start_is_logged(tmp_path: Path) -> None:
    with running(tmp_path) as server:
        told = "".join(server.log)
        for word in ("Meridian", "Redis 7", "Python 3", str(tmp_path), f"-p {server.port}"):
            assert word in told
        assert f"process {server.process.pid}" in told


def test_a_second_process_on_the_directory_is_refused(tmp_path: Path) -> None:
    with running(tmp_path) as server, server.connect() as wire:
        second = launch(tmp_path)
        assert second.wait_end() == 1
        told = "".join(second.log)
        assert "Meridian cannot run" in told
        assert "another process" in told
        assert "Traceback" not in told
        assert wire.ask("PING") == b"+PONG"


def test_a_port_in_use_is_refused(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        server = launch(tmp_path, port=port)
        assert server.wait_end() == 1
    told = "".join(server.log)
    assert f"can't listen on 127.0.0.1 port {port}: Address already in use" in told
    assert "Traceback" not in told


def test_port_and_address_change_at_run_time(tmp_path: Path) -> None:
    with running(tmp_path) as server, server.connect() as wire:
        port = free_port()
        assert wire.ask(f"CONFIG SET port {port} bind 127.0.0.2") == b"+OK"
        with Wire(("127.0.0.2", port)) as other, socket.socket() as taken:
            assert other.ask("PING") == wire.ask("PING") == b"+PONG"
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", server.port))
            taken.bind(("127.0.0.2", 0))
            taken.listen()
            refusal = wire.ask(f"CONFIG SET port {taken.getsockname()[1]}")
            assert b"Address already in use" in refusal
            assert b"nothing to listen on" in wire.ask("CONFIG SET port 0")
            assert wire.ask("CONFIG GET port") == b"*2"
            assert [wire.reply(), wire.reply()] == [b"port", b"%d" % port]
        with Wire(("127.0.0.2", port)) as other:
            assert other.ask("PING") == b"+PONG"


def test_an_unknown_command_to_rename_is_refused(tmp_path: Path) -> None:
    server = launch(tmp_path / "data", "--rename-command", "nosuch", "x")
    assert server.wait_end() != 0
    assert "nosuch" in "".join(server.log)


def test_an_unknown_command_in_the_rules_of_a_user_is_refused(tmp_path: Path) -> None:
    server = launch(tmp_path / "data", "--user", "alice on +@all -flushal")
    assert server.wait_end() != 0
    assert "the rule -flushal of the user alice" in "".join(server.log)


def test_a_redis_configuration_as_first_argument(tmp_path: Path) -> None:
    path = tmp_path / "redis.conf"
    path.write_text(
        "# mine\n"
        "maxmemory 100mb\nmaxclients 77\nappendonly yes\nappendfsync always\n"
        'requirepass "a b"\nrename-command FLUSHALL ""\nno-such-directive 1\n'
    )
    with running(tmp_path / "data", str(path)) as server, server.connect() as wire:
        assert "no-such-directive" in "".join(server.log)
        assert wire.ask(request("AUTH", "a b")) == b"+OK"
        assert wire.ask(request("SET", "k" * 5000, "v")) == b"+OK"
        assert wire.ask("FLUSHALL").startswith(b"-ERR unknown command")
        assert wire.ask("CONFIG GET maxclients") == b"*2"
        assert [wire.reply(), wire.reply()] == [b"maxclients", b"77"]
        assert server.stop() == 0


def test_a_unix_socket(tmp_path: Path) -> None:
    """It serves beside the port, has its mode, and is gone after the stop."""
    path = tmp_path / "m.sock"
    with running(
        tmp_path / "data", "--unixsocket", str(path), "--unixsocketperm", "700"
    ) as server:
        assert path.stat().st_mode & 0o777 == 0o700
        with Wire(str(path)) as wire:
            assert wire.ask("SET a 1") == b"+OK"
            assert f"addr={path}:0".encode() in wire.ask("CLIENT INFO")
        with server.connect() as wire:
            assert wire.ask("GET a") == b"1"
        assert server.stop() == 0
        assert not path.exists()


def test_a_value_of_a_megabyte(tmp_path: Path) -> None:
    value = bytes(range(256)) * 4096
    with running(tmp_path) as server, server.connect() as wire:
        assert wire.ask(request("SET", "k", value)) == b"+OK"
        assert wire.ask("GET k") == value
        assert wire.ask(request("SET", "k", value + b"x")).startswith(b"-ERR")
        assert wire.ask("STRLEN k") == b":1048576"


def test_a_slow_reader_does_not_affect_other_clients(tmp_path: Path) -> None:
    value = b"v" * 1_000_000
    with running(tmp_path) as server, server.connect() as slow, server.connect() as other:
        assert other.ask(request("SET", "k", value)) == b"+OK"
        slow.send(line("GET k") * 200)
        for _ in range(100):
            assert other.ask("PING") == b"+PONG"
        waiting = int(other.ask("CLIENT LIST").split(b"omem=")[1].split()[0])
        assert waiting < 4_000_000
        for _ in range(200):
            assert slow.reply() == value


def begin_long_reply(wire: Wire) -> bytes:
    """Reads the first byte of a reply that exceeds the socket buffers; returns its unread rest.

    A pipeline would not do, because a stop drops the commands that have not run yet.
    """
    value = b"v" * 1_000_000
    assert wire.ask(request("SET", "k", value)) == b"+OK"
    wire.send("MGET" + " k" * 20)
    assert wire.read(1) == b"*"
    return b"20\r\n" + b"$1000000\r\n%b\r\n" % value * 20


def test_a_stop_lets_clients_take_their_replies(tmp_path: Path) -> None:
    with running(tmp_path) as server, server.connect() as slow:
        rest = begin_long_reply(slow)
        server.process.send_signal(signal.SIGTERM)
        assert slow.read(1 << 30) == rest
        assert server.wait_end() == 0


def test_input_during_a_stop_does_not_cost_a_client_its_replies(tmp_path: Path) -> None:
    """Closing a socket with unread input resets the connection and discards its unsent output."""
    with service_socket(tmp_path / "notify") as (service, environment):
        server = launch(tmp_path / "data", "--supervised", "systemd", environment=environment)
        assert service.recv(1000).startswith(b"READY=1")
        with server.connect() as slow:
            slow.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
            rest = begin_long_reply(slow)
            server.process.terminate()
            assert service.recv(1000).startswith(b"STOPPING=1")
            slow.send("PING")
            received = bytearray()
            with suppress(ConnectionResetError):
                while part := slow.socket.recv(256):  # slower than the server
                    received += part
        assert server.wait_end() == 0
    assert len(received) == len(rest)


def test_a_stalled_client_gets_the_output_in_the_kernel_after_the_stop(tmp_path: Path) -> None:
    value = b"v" * 200_000
    with running(tmp_path) as server, server.connect() as slow:
        slow.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 14)
        slow.send(request("ECHO", value))
        assert slow.read(1) == b"$"
        assert server.stop() == 0
        assert slow.read(1 << 30) == b"200000\r\n%b\r\n" % value
    assert "within shutdown-timeout" not in "".join(server.log)


def test_a_client_that_takes_nothing_delays_the_stop_for_its_timeout_only(
    tmp_path: Path,
) -> None:
    with running(tmp_path, "--shutdown-timeout", "1") as server, server.connect() as slow:
        begin_long_reply(slow)
        assert server.stop() == 0
    assert "within shutdown-timeout" in "".join(server.log)


@pytest.mark.parametrize(
    ("count", "code", "last_line"),
    [(1, 0, "The log is synced and closed"), (2, 1, "without a last fsync")],
)
def test_only_a_second_signal_cuts_a_shutdown_short(
    tmp_path: Path, count: int, code: int, last_line: str
) -> None:
    """Service managers send SIGTERM after their stop command. A slow client delays the stop."""
    with service_socket(tmp_path / "notify") as (service, environment):
        server = launch(tmp_path / "data", "--supervised", "systemd", environment=environment)
        assert service.recv(1000).startswith(b"READY=1")
        with server.connect() as slow, server.connect() as other:
            begin_long_reply(slow)
            other.send("SHUTDOWN")
            assert service.recv(1000).startswith(b"STOPPING=1")
            assert server.process.stdout is not None
            for _ in range(count):
                server.process.terminate()
                server.log.append(next(one for one in server.process.stdout if "SIGTERM" in one))
        assert server.wait_end() == code
    assert last_line in "".join(server.log).splitlines()[-1]


def test_redis_cli_talks_to_it(tmp_path: Path) -> None:
    with running(tmp_path) as server:
        try:
            done = subprocess.run(
                ["redis-cli", "-p", str(server.port), "set", "a", "b"],
                capture_output=True,
                text=True,
                check=True,
            )
        except FileNotFoundError:
            pytest.skip("there is no redis-cli")
        assert done.stdout == "OK\n"


def test_a_stopping_server_leaves_the_files_of_its_successor(tmp_path: Path) -> None:
    path, pidfile = tmp_path / "m.sock", tmp_path / "pid"
    options = ("--unixsocket", str(path), "--pidfile", str(pidfile), "--shutdown-timeout", "100")
    with running(tmp_path / "old", *options) as old, Wire(str(path)) as slow:
        assert slow.ask(request("SET", "k", b"v" * 1_000_000)) == b"+OK"
        slow.socket.sendall(line("MGET k k k k k k k k"))
        assert slow.socket.recv(1) == b"*"
        old.process.terminate()
        wait_until(lambda: not path.exists(), PATIENCE_S, "the socket is removed")
        with running(tmp_path / "new", *options) as new:
            assert old.process.poll() is None
            slow.socket.shutdown(socket.SHUT_RDWR)
            assert old.wait_end() == 0
            with Wire(str(path)) as wire:
                assert wire.ask("PING") == b"+PONG"
            assert pidfile.read_text() == f"{new.process.pid}\n"


def test_a_second_server_on_the_archive_is_refused(tmp_path: Path) -> None:
    """Both would write their segments under the same names."""
    options = ("--wal-archive-dir", str(tmp_path / "archive"))
    with running(tmp_path / "first", *options):
        second = launch(tmp_path / "second", *options)
        try:
            assert second.wait_end() == 1
        finally:
            second.process.kill()
        assert "Each server needs its own wal-archive-dir" in "".join(second.log)
    with running(tmp_path / "first", *options) as again:
        assert again.stop() == 0


def test_a_server_with_an_archive_that_is_started_twice_names_the_first(tmp_path: Path) -> None:
    options = ("--wal-archive-dir", str(tmp_path / "archive"))
    with running(tmp_path, *options) as first:
        second = launch(tmp_path, *options)
        try:
            assert second.wait_end() == 1
        finally:
            second.process.kill()
        assert f"(process {first.process.pid})" in "".join(second.log)


def test_the_archive_may_be_the_data_directory(tmp_path: Path) -> None:
    with running(tmp_path, "--dir", str(tmp_path), "--wal-archive-dir", str(tmp_path)) as server:
        assert server.stop() == 0


def test_a_cluster_node_does_not_hide_keys_of_other_databases(tmp_path: Path) -> None:
    with running(tmp_path) as server, server.connect() as wire:
        assert wire.ask("SELECT 2") == wire.ask("SET a 1") == b"+OK"
    server = launch(tmp_path, "--cluster-enabled", "yes", "--gossip-port", str(free_port()))
    assert server.wait_end() == 1
    assert "there are keys in database 2 (1)" in "".join(server.log)
