"""`--workers N`, with real processes and redis-py."""

import json
import os
import re
import shutil
import signal
import socket
import threading
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from compat_tests.ports import free_port_range
from tests.harness.certificates import OPENSSL, WITHOUT_OPENSSL, Authority
from tests.harness.cluster_processes import PATIENT, wait_until
from tests.harness.server_process import PATIENCE_S, ServerProcess, Wire, is_alive, launch, running
from tests.harness.simulated_server import request
from tests.tools.ctl.transfers import LIBRARY
from tools.ctl.__main__ import main as ctl

pytestmark = [pytest.mark.process, pytest.mark.slow]

KEYS = {f"key:{number}".encode(): b"%d" % number for number in range(300)}
Pair = tuple[redis.Redis, redis.Redis]


class Server:
    """A server with up to three workers. Its ports are laid out like the default ones."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory / "data"
        self.log = directory / "log"
        self.port = free_port_range(35) + 1
        directory.mkdir(exist_ok=True)

    def launch(self, workers: int, *options: str, **environment: str) -> ServerProcess:
        self.log.write_text("")
        return launch(
            self.directory, *options, "--workers", str(workers), "--logfile", str(self.log),
            "--gossip-port", str(self.port - 1), "--http-port", str(self.port + 1),
            "--memtable-size-mb", "1", "--rebalance-settle", "0",
            port=self.port, environment=environment,
        )  # fmt: skip

    @contextmanager
    def started(self, workers: int, *options: str, **environment: str) -> Iterator[ServerProcess]:
        main = self.launch(workers, *options, **environment)
        try:
            yield main
        finally:
            if main.process.returncode is None:
                children = workers_of(main).values()
                main.stop(signal.SIGKILL)
                wait_until(lambda: not any(map(is_alive, children)), PATIENCE_S, "no orphans")

    @contextmanager
    def running(self, workers: int, *options: str, **environment: str) -> Iterator[ServerProcess]:
        with self.started(workers, *options, **environment) as main:
            self.wait_logged("Ready. Connect with")
            yield main

    def wait_logged(self, text: str) -> None:
        with suppress(AssertionError):
            wait_until(lambda: any(it in self.log.read_text() for it in (text, "CRIT")), 90, text)
        assert text in self.log.read_text(), self.log.read_text()

    def refusal(self, workers: int) -> str:
        with self.started(workers) as main:
            self.wait_logged("Meridian cannot run")
            assert main.wait_end() == 1
        return self.log.read_text()

    def client(self, worker: int = 0, **options: object) -> redis.Redis:
        """One connection to the shared port, or to a worker's own port."""
        return redis.Redis(
            "127.0.0.1", self.port + 10 * worker, single_connection_client=True,
            retry=Retry(NoBackoff(), 0), socket_timeout=PATIENCE_S, **options,
        )  # fmt: skip

    def wire(self, worker: int = 0) -> Wire:
        return Wire(("127.0.0.1", self.port + 10 * worker))

    def own_keys(self, worker: int) -> int:
        with self.client(worker) as client:
            return client.dbsize()

    def next_worker(self) -> int:
        with self.client() as client:
            return int(client.info()["meridian_worker"])

    def check_keys(self) -> None:
        with self.client() as client:
            assert client.mget(KEYS) == list(KEYS.values())


def workers_of(main: ServerProcess) -> dict[int, int]:
    """Returns process ids by worker."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"\nPPid:\t{main.process.pid}\n" in (process / "status").read_text():
                last = (process / "cmdline").read_text().rstrip("\0").rpartition("\0")[2]
                if last.startswith("worker-"):
                    found[int(last.removeprefix("worker-"))] = int(process.name)
    return found


@contextmanager
def on_both_workers(connect: Callable[[], redis.Redis]) -> Iterator[Pair]:
    """Yields a client of each of two workers. A worker gets no clients while it is stalled."""
    with ExitStack() as stack:
        clients = {}

        def has_both() -> bool:
            client = stack.enter_context(connect())
            clients[client.info()["meridian_worker"]] = client
            return len(clients) == 2

        wait_until(has_both, PATIENCE_S, "each worker gets a client")
        yield clients[1], clients[2]


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    directory = tmp_path_factory.mktemp("workers")
    server, file = Server(directory), directory / "meridian.toml"
    file.write_text("")
    with server.running(2, str(file), "--unixsocket", str(directory / "socket"), *PATIENT):
        yield server


@pytest.fixture
def pair(shared: Server) -> Iterator[Pair]:
    """Two clients of the shared port, which have different workers. The database has KEYS."""
    with on_both_workers(shared.client) as (one, other):
        assert one.flushall() and other.mset(KEYS)
        yield one, other


def test_plain_clients_reach_all_keys_which_have_one_copy(shared: Server, pair: Pair) -> None:
    for client in pair:
        assert [client.get(key) for key in KEYS] == list(KEYS.values())
        assert sorted(client.scan_iter(count=100)) == sorted(client.keys()) == sorted(KEYS)
        assert client.dbsize() == client.info()["db0"]["keys"] == len(KEYS)
        assert client.info("clients")["blocked_clients"] == 0
    assert 100 < shared.own_keys(1) == len(KEYS) - shared.own_keys(2) < 200
    assert json.loads(pair[0].execute_command("MERIDIAN", "CLUSTER-STATUS"))["replicas"] == 1
    with Wire(str(shared.directory.parent / "socket")) as wire:
        wire.send(*[f"SET new:{number} 1" for number in range(10)], "DBSIZE")
        assert [wire.reply() for _ in range(11)][-1] == b":310"


def test_cluster_clients_use_the_own_ports(shared: Server, pair: Pair) -> None:
    with redis.RedisCluster("127.0.0.1", shared.port) as client:
        assert {node.port - shared.port for node in client.get_nodes()} == {10, 20}
        assert [client.get(key) for key in KEYS] == list(KEYS.values())
        assert sorted(client.scan_iter(count=100)) == sorted(KEYS)
        assert client.dbsize(target_nodes=client.PRIMARIES) == len(KEYS)
    with shared.wire(1) as wire:
        assert any(wire.ask(f"GET {key.decode()}").startswith(b"-MOVED") for key in KEYS)
        count = wire.ask("EVAL return#redis.call('keys','*') 0")
        assert count == b":%d" % shared.own_keys(1)
        own = next(key.decode() for key in KEYS if wire.ask(f"EXISTS {key.decode()}") == b":1")
        wire.send(f"WATCH {own}", f"EVAL return#redis.call('keys','*') 1 {own}")
        assert [wire.reply(), wire.reply()] == [b"+OK", count]


def test_without_other_machines_only_clients_come_from_outside(tmp_path: Path) -> None:
    """127.0.0.2 stands for an address that other machines can reach."""
    server = Server(tmp_path)
    with server.running(2, "--bind", "*", "--protected-mode", "no") as main:
        for gossip_port in (server.port - 1, server.port + 9):
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.2", gossip_port)).close()
        with redis.RedisCluster("127.0.0.2", server.port) as client:
            assert {node.host for node in client.get_nodes()} == {"127.0.0.2"}
        with Wire(("127.0.0.2", server.port + 10)) as wire:
            replies = {wire.ask(f"SET {n} 1").split()[-1] for n in range(30)}
            assert replies == {b"+OK", b"127.0.0.2:%d" % (server.port + 20)}
            assert wire.ask("CONFIG SET loglevel warning") == b"+OK"
        assert main.stop() == 0
    assert "Stopping on" not in server.log.read_text()


def test_export_needs_the_shared_port(shared: Server, pair: Pair, tmp_path: Path) -> None:
    for port, code in ((shared.port + 10, 1), (shared.port, 0)):
        assert ctl(["--server", f"127.0.0.1:{port}", "export", str(tmp_path / "a.rdb")]) == code
    assert all(key in (tmp_path / "a.rdb").read_bytes() for key in KEYS)


def test_own_ports_send_snapshots_of_their_keys(shared: Server, pair: Pair) -> None:
    snapshots = []
    for number in (1, 2):
        with shared.wire(number) as wire:
            wire.send("SYNC")
            snapshots.append(wire.read(1 << 20))  # until the worker closes the connection
    assert all(sum(bytes([len(key)]) + key in one for one in snapshots) == 1 for key in KEYS)


def test_settings_are_those_of_the_whole_server(shared: Server, pair: Pair) -> None:
    one, other = pair
    assert one.config_set("maxmemory", "100mb")
    assert other.config_get("maxmemory") == {"maxmemory": str(100 << 20)}
    assert other.info()["maxmemory"] == 100 << 20
    with shared.client(2) as direct:
        assert direct.info()["maxmemory"] == 50 << 20
        assert direct.info()["meridian_object_cache_bytes_max"] <= 128 << 20
        assert direct.config_set("maxmemory", "0", "timeout", "777")
    assert [client.config_get("timeout")["timeout"] for client in pair] == ["777", "777"]
    assert other.config_get("dir", "port") == {
        "dir": str(shared.directory),
        "port": str(shared.port),
    }
    assert other.config_rewrite()
    written = (shared.directory.parent / "meridian.toml").read_text()
    assert "timeout = 777" in written and f"\nport = {shared.port}\n" in written
    assert not any(word in written for word in ("worker-", "seeds", "secret", "replicas"))


def test_users_change_on_all_workers(shared: Server, pair: Pair) -> None:
    assert pair[0].execute_command("ACL", "SETUSER", "ann", "on", ">pw", "+@all", "~*")
    with shared.wire() as one, shared.wire() as other:
        assert one.ask("AUTH ann pw") == other.ask("AUTH ann pw") == b"+OK"
        assert one.ask("ACL DELUSER ann") == b":1"
        assert one.read(1) == other.read(1) == b""


@pytest.mark.parametrize("revocation", ["DELUSER eve", "SETUSER eve -acl"])
def test_a_change_that_waits_for_its_turn_cannot_undo_a_revocation(
    shared: Server, revocation: str
) -> None:
    granting = "ACL SETUSER eve on >pw +@all"
    with shared.wire(1) as earlier, shared.wire(1) as operator, shared.wire(1) as eve:
        assert operator.ask(granting) == eve.ask("AUTH eve pw") == b"+OK"
        with shared.client(1) as first, shared.client(2) as second:
            os.kill(stopped := second.info()["process_id"], signal.SIGSTOP)
            try:
                changes = "CONFIG SET timeout 0", f"ACL {revocation}", granting
                for wire, change in zip((earlier, operator, eve), changes, strict=True):
                    wire.send(change)
                    assert all(first.ping() for _ in range(20))  # meanwhile it passes it on
            finally:
                os.kill(stopped, signal.SIGCONT)
            assert operator.reply() in (b"+OK", b":1")
            assert operator.ask("CONFIG SET timeout 0") == b"+OK"  # it follows the change of eve
            for client in (first, second):
                assert not any(re.match("user eve .*@all$", user) for user in client.acl_list())


def test_a_change_runs_although_its_client_has_left(shared: Server) -> None:
    with shared.wire(1) as wire:
        wire.send("PING")
        wire.send("ACL SETUSER left")
    with shared.client(2) as client:
        wait_until(lambda: "left" in client.acl_users(), PATIENCE_S, "the change")


def test_clients_of_other_workers_can_be_controlled(shared: Server, pair: Pair) -> None:
    with shared.wire() as one, shared.wire() as other:
        ids = [int(wire.ask("CLIENT ID")[1:]) for wire in (one, other)]
        listed = [int(client["id"]) for client in pair[0].client_list()]
        assert set(ids) <= set(listed) and len(set(listed)) == len(listed)
        other.send("BLPOP nothing 0")
        wait_until(lambda: one.ask(f"CLIENT UNBLOCK {ids[1]}") == b":1", PATIENCE_S, "unblocked")
        assert other.reply() == b"*-1"
        assert one.ask("CLIENT PAUSE 60000 WRITE") == b"+OK"
        other.send("SET paused 1")
        assert pair[0].get("paused") is pair[1].get("paused") is None
        assert one.ask("CLIENT UNPAUSE") == other.reply() == b"+OK"
        assert one.ask("CLIENT KILL 10.0.0.1:1") == b"-ERR No such client"
        assert one.ask(f"CLIENT KILL 127.0.0.1:{other.socket.getsockname()[1]}") == b"+OK"
        assert other.read(1) == b""
        assert one.ask(f"CLIENT KILL ID {ids[0]}") == b":0"
        assert one.ask(f"CLIENT KILL ID {ids[0]} SKIPME no") == b":1"
        assert one.read(1) == b""


def test_scripts_subscribers_and_saving_cover_all_workers(shared: Server, pair: Pair) -> None:
    one, other = pair
    digest = one.script_load("return redis.call('GET', KEYS[1])")
    assert [other.evalsha(digest, 1, key) for key in KEYS] == list(KEYS.values())
    with shared.wire() as first, shared.wire() as second:
        assert first.ask("SUBSCRIBE a b") == second.ask("SUBSCRIBE a") == b"*3"
        assert one.pubsub_numsub("a", "b", "c") == [(b"a", 2), (b"b", 1), (b"c", 0)]
        assert sorted(other.pubsub_channels()) == [b"a", b"b"]
    assert one.save()
    assert all(any(path.glob("*.sst")) for path in shared.directory.glob("worker-?"))


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("MONITOR", b"-ERR MONITOR applies to one worker"),
        ("SYNC", b"-ERR SYNC applies to one worker"),
        ("PSYNC ? -1", b"-ERR PSYNC applies to one worker"),
        ("SCRIPT KILL", b"-NOTBUSY"),
        ("CLUSTER COUNTKEYSINSLOT 1", b"-ERR CLUSTER COUNTKEYSINSLOT applies to one worker"),
        ("CLUSTER RESET", b"-ERR CLUSTER RESET applies to one worker"),
        ("CLIENT TRACKING ON REDIRECT 1", b"-ERR REDIRECT cannot be used"),
        ("CLIENT TRACKING ON BCAST PREFIX redirect", b"+OK"),
        ("SELECT 1", b"-ERR SELECT is not allowed in cluster mode"),
        ("CONFIG SET port 1", b"-ERR CONFIG SET failed (possibly related to argument 'port')"),
        ("CONFIG SET cluster-redirects yes", b"-ERR CONFIG SET failed"),
        ("CONFIG SET timeout x", b"-ERR CONFIG SET failed"),
        ("CLIENT PAUSE x", b"-ERR timeout is not an integer"),
        ("EVAL return(redis.call('DBSIZE')) 0", b"-ERR A transaction or script cannot reach"),
    ],
)
def test_refusals_on_the_shared_port(shared: Server, command: str, reply: bytes) -> None:
    with shared.wire() as wire:
        assert wire.ask(command).startswith(reply)


def test_a_transaction_cannot_change_one_worker(shared: Server, pair: Pair) -> None:
    with shared.wire(1) as wire:
        wire.send("MULTI", "CONFIG SET requirepass secret", "EXEC")
        assert [wire.reply() for _ in range(4)][-1].startswith(b"-ERR A transaction")
    assert [client.config_get("requirepass")["requirepass"] for client in pair] == ["", ""]


def test_each_worker_has_metrics_and_its_name_in_the_log(shared: Server) -> None:
    for number in (1, 2):
        url = f"http://127.0.0.1:{shared.port + 1 + 10 * (number - 1)}/metrics"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as page:
            assert b"meridian_" in page.read()
        assert f"worker-{number} meridian: Own port" in shared.log.read_text()
    assert shared.log.read_text().count("Connect with: redis-cli -h") == 1


def test_a_second_server_gets_neither_port_nor_directory(shared: Server, tmp_path: Path) -> None:
    second = Server(tmp_path)
    port, second.port = second.port, shared.port
    assert "Address already in use" in second.refusal(2)
    second.port, second.directory = port, shared.directory
    assert "another process" in second.refusal(2)


def test_killed_processes_lose_no_writes_and_no_password(tmp_path: Path) -> None:
    server, acknowledged, is_done = Server(tmp_path), [], threading.Event()

    def write() -> None:
        with server.client(password="new") as client:
            for number in iter(lambda: None if is_done.is_set() else os.urandom(8), None):
                with suppress(redis.RedisError):
                    client.set(number, "1")
                    acknowledged.append(number)

    with server.running(2, "--cluster-forward-timeout", "500") as main:
        with server.wire() as wire:
            assert wire.ask("CONFIG SET requirepass new") == b"+OK"
        writer = threading.Thread(target=write)
        writer.start()
        try:
            wait_until(lambda: len(acknowledged) > 100, PATIENCE_S, "writes")
            # Without its directory the worker stays down.
            os.kill(workers_of(main)[2], signal.SIGSTOP)
            (server.directory / "worker-2").rename(tmp_path / "away")
            os.kill(workers_of(main)[2], signal.SIGKILL)
            server.wait_logged("is missing. Restore that directory")
        finally:
            is_done.set()
            writer.join()
        with server.client(password="new") as client:
            with pytest.raises(redis.ResponseError, match="NOQUORUM"):
                client.mget(acknowledged)
            with pytest.raises(redis.ResponseError, match="worker-2 is not running"):
                client.dbsize()
            assert client.info()["meridian_workers_answering"] == 1
            assert client.config_set("requirepass", "newer")
            server.wait_logged("started again in 0.4 s")
            (tmp_path / "away").rename(server.directory / "worker-2")
            wait_until(lambda: _answers(client, "DBSIZE"), 60, "the worker is back")
            assert client.config_set("cluster-forward-timeout", 15_000)
            assert all(client.mget(acknowledged))
        with server.wire(2) as wire:
            assert wire.ask("AUTH new").startswith(b"-WRONGPASS")
            assert wire.ask("AUTH newer") == b"+OK"
    with server.running(2), server.client() as client:
        assert all(client.mget(acknowledged))


def test_a_worker_does_not_restart_in_a_directory_that_was_swapped_in(tmp_path: Path) -> None:
    """It would write to a restored copy, whose other workers would then count as older."""
    server = Server(tmp_path)
    with server.running(2) as main:
        server.directory.rename(tmp_path / "away")
        server.directory.mkdir()
        os.kill(workers_of(main)[2], signal.SIGKILL)
        server.wait_logged("worker-2 cannot start")
        assert "was moved or removed" in server.log.read_text()
        assert list(server.directory.iterdir()) == []


def test_a_starting_worker_applies_changes_before_it_accepts_clients(tmp_path: Path) -> None:
    server = Server(tmp_path)
    with server.running(2, "--requirepass", "old", *PATIENT) as main, server.wire(1) as operator:
        os.kill(killed := workers_of(main)[2], signal.SIGKILL)
        wait_until(lambda: workers_of(main).get(2, killed) != killed, PATIENCE_S, "the restart")
        os.kill(workers_of(main)[2], signal.SIGSTOP)
        assert operator.ask("AUTH old") == b"+OK"
        assert operator.ask("CONFIG SET requirepass new").startswith(b"-UNKNOWN worker-2 has")
        os.kill(workers_of(main)[2], signal.SIGCONT)
        first: list[Wire] = []
        wait_until(lambda: first.append(server.wire(2)) or True, 90, "its port", pause_s=0.001)
        with first[0] as wire:
            assert wire.ask("AUTH old").startswith(b"-WRONGPASS")
            assert wire.ask("AUTH new") == b"+OK"


def _answers(client: redis.Redis, *command: str) -> bool:
    with suppress(redis.ResponseError):
        client.execute_command(*command)
        return True
    return False


def test_a_worker_that_cannot_start_stops_the_server(tmp_path: Path) -> None:
    server = Server(tmp_path)
    with socket.create_server(("127.0.0.1", server.port + 10)):
        log = server.refusal(1)
    assert "Address already in use" in log and "worker-1 has exited with 1" in log


@pytest.mark.extended
def test_unserved_slots_delay_the_start_only_for_a_while(tmp_path: Path) -> None:
    first, second = Server(tmp_path / "a"), Server(tmp_path / "b")
    seeds = ("--seeds", *(f"127.0.0.1:{server.port - 1}" for server in (first, second)))
    options = ("--cluster-replicas", "1", *seeds, *PATIENT)
    with (
        first.started(2, "--machine", "a", *options),
        second.running(2, "--machine", "b", *options),
    ):
        first.wait_logged("Ready. Connect with")
    with first.started(2, "--machine", "a", *options):
        wait_until(lambda: "Ready. Connect" in first.log.read_text(), 150, "the end of the wait")
        assert "Some slots are still not served" in first.log.read_text()


def test_no_worker_starts_if_a_gossip_port_is_taken(tmp_path: Path) -> None:
    """With an equal secret, the others would join the cluster that has the port."""
    server = Server(tmp_path)
    with socket.create_server(("127.0.0.1", server.port + 9)):
        assert "choose another port with gossip-port" in server.refusal(2)
    assert not any(server.directory.glob("worker-*"))


def test_signals_and_a_hanging_worker(tmp_path: Path) -> None:
    server, pidfile = Server(tmp_path), tmp_path / "pid"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(address := str(tmp_path / "notify"))
        systemd.settimeout(90)
        with server.started(2, "--pidfile", str(pidfile), NOTIFY_SOCKET=address) as main:
            assert systemd.recv(999).startswith(b"READY=1")
            assert pidfile.read_text() == f"{main.process.pid}\n"
            with server.client() as client:
                assert client.mset(KEYS)
            os.kill(workers_of(main)[2], signal.SIGSTOP)
            with server.wire(1) as wire:
                assert wire.ask("CONFIG SET timeout 777").startswith(b"-UNKNOWN worker-2 has not")
            for _ in range(4):
                with server.wire() as wire:
                    assert wire.ask("PING") == b"+PONG"
            os.kill(workers_of(main)[2], signal.SIGCONT)
            with server.client(2) as client:
                wait_until(lambda: client.config_get("timeout")["timeout"] == "777", 60, "set")
            wait_until(lambda: server.next_worker() == 2, 60, "it gets clients again")
            main.process.send_signal(signal.SIGHUP)
            wait_until(lambda: server.log.read_text().count("was reopened") == 3, 60, "SIGHUP")
            assert main.stop() == 0
        assert [systemd.recv(999)[:5] for _ in range(3)] == [b"RELOA", b"READY", b"STOPP"]
    assert server.log.read_text().count("The log is synced and closed") == 2
    assert not pidfile.exists()
    assert "Start with --workers 2, or" in server.refusal(0)


@pytest.mark.extended
def test_any_worker_kills_the_script_of_another(tmp_path: Path) -> None:
    server = Server(tmp_path)
    library = "#!lua name=a\nredis.register_function('f', function() while true do end end)"
    with (
        server.running(2, "--busy-reply-threshold", "50", *PATIENT),
        on_both_workers(server.client) as (one, _),
        server.client(2) as own,
        server.wire(2) as author,
    ):
        assert one.mset(KEYS) and one.function_load(library)
        key = own.randomkey()

        def start(command: str | bytes) -> None:
            server.log.write_text("")
            author.send(command)
            server.wait_logged("A script has been running")

        start(request("EVAL", "while true do end", 0))
        assert one.script_kill()
        assert b"Script killed" in author.reply()
        start("FCALL f 0")
        with pytest.raises(redis.ResponseError, match="FUNCTION KILL"):
            one.script_kill()
        assert one.function_kill()
        assert b"Script killed" in author.reply()
        start(request("EVAL", "redis.call('del', KEYS[1]) while true do end", 1, key))
        with pytest.raises(redis.ResponseError, match="UNKILLABLE"):
            one.script_kill()


@pytest.mark.parametrize("how", ["SHUTDOWN NOSAVE", "SIGTERM"])
def test_a_stop_undoes_the_endless_script_of_any_worker(tmp_path: Path, how: str) -> None:
    server = Server(tmp_path)
    with server.running(2, "--busy-reply-threshold", "50") as main:
        with server.client() as client, server.client(2) as own:
            assert client.mset(KEYS)
            key = own.randomkey()
        endless = request("EVAL", "redis.call('set', KEYS[1], 'half') while true do end", 1, key)
        with server.wire(2) as author:
            author.send(endless, endless)
            server.wait_logged("A script has been running")
            if how == "SIGTERM":
                main.process.terminate()
            else:
                with server.wire(1) as wire:
                    wire.send(how)
            assert b"the server is stopping" in author.reply()
        assert main.wait_end() == 0
    assert server.log.read_text().count("The log is synced and closed") == 2
    with server.running(2):
        server.check_keys()


def test_a_signal_after_shutdown_lets_the_workers_sync_their_logs(tmp_path: Path) -> None:
    """systemd signals all processes after its stop command. A slow client delays the stop."""
    server = Server(tmp_path)
    with server.running(2) as main:
        with server.wire(2) as slow, server.wire(1) as other:
            slow.send(request("EVAL", "return string.rep('v', 2e7)", 0))
            assert slow.read(1) == b"$"
            other.send("SHUTDOWN")
            server.wait_logged("The log is synced and closed")
            os.kill(workers_of(main)[2], signal.SIGTERM)
            main.process.terminate()
            wait_until(lambda: server.log.read_text().count("SIGTERM") == 2, PATIENCE_S, "both")
        assert main.wait_end() == 0
    assert server.log.read_text().count("The log is synced and closed") == 2


def test_more_workers_evict_no_keys_that_fit(tmp_path: Path) -> None:
    server, limit = Server(tmp_path), ("--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru")
    values = {f"key:{number}": bytes(1000) for number in range(2500)}
    with running(server.directory / "worker-1", *limit) as single:
        with redis.Redis("127.0.0.1", single.port) as client:
            assert client.mset(values)
        assert single.stop() == 0
    with server.running(2, *limit), server.client() as client:
        wait_until(lambda: server.own_keys(2) > 500, 90, "the new worker has keys")
        assert client.exists(*values) == len(values)
        # The writes below would slow down the remaining moves.
        wait_until(lambda: server.own_keys(2) > 1100, 90, "the new worker has its part")
        assert client.exists(*values) == len(values)

        def has_equal_parts() -> bool:
            client.mset({f"more:{number}": bytes(1000) for number in range(5000)})
            return 3 << 20 < client.info()["used_memory"] < 4.4 * (1 << 20)

        wait_until(has_equal_parts, 90, "the server is within its limit")


@pytest.mark.extended
def test_a_single_server_grows_and_shrinks_and_never_hides_keys(tmp_path: Path) -> None:
    server = Server(tmp_path)
    with running(server.directory) as single:
        with redis.Redis("127.0.0.1", single.port) as client:
            assert client.mset(KEYS)
            client.function_load(LIBRARY)
        assert single.stop() == 0
    server.directory.rename(tmp_path / "old")
    server.directory.mkdir()
    (tmp_path / "old").rename(server.directory / "worker-1")
    with server.running(2) as main:
        with Wire(("127.0.0.1", server.port + 10)) as wire:
            assert wire.ask("FCALL one 0") == b":1"
        server.check_keys()
        with server.client() as client:

            def is_counted() -> bool:
                information = client.info()
                is_exact = bool(information["meridian_keyspace_exact"])
                assert not is_exact or information["db0"]["keys"] == len(KEYS)
                return is_exact

            def has_share() -> bool:
                for _ in range(20):
                    with suppress(redis.exceptions.TryAgainError):
                        assert client.dbsize() == len(KEYS)
                    is_counted()
                return server.own_keys(2) > 100

            wait_until(is_counted, 90, "the keys of the single server are counted")
            wait_until(has_share, 90, "the new worker has its share")
        with server.wire() as wire:
            wire.send("SHUTDOWN")
            assert main.wait_end() == 0
    assert "Start with --workers 2. To use fewer" in server.refusal(1)
    with server.running(2) as main, on_both_workers(server.client) as (kept, moved):
        address, identifier = f"127.0.0.1:{server.port + 10}", kept.client_id()
        first, second = on_both_workers(server.client), on_both_workers(server.client)
        with server.wire(2) as direct, first as (_, polling), second as (_, planning):
            operators = polling.client_id(), planning.client_id()
            assert polling.execute_command("MERIDIAN", "NODES")
            assert planning.config_get("auto-rebalance")
            assert ctl(["--server", address, "decommission", "worker-2", "--wait"]) == 0
            server.wait_logged("worker-2 has left the cluster")

            def has_reconnected() -> bool:
                with suppress(redis.RedisError):
                    return bool(moved.mget(KEYS) == list(KEYS.values()))
                return False

            wait_until(has_reconnected, PATIENCE_S, "a client of worker 2 has got worker 1")
            assert direct.ask("PING") == b"+PONG"
            assert (polling.client_id(), planning.client_id()) == operators  # INFO would race
        assert kept.client_id() == identifier
        server.check_keys()
        server.check_keys()
        assert main.stop() == 0
    shutil.rmtree(server.directory / "worker-2")
    with server.running(1):
        server.check_keys()


@pytest.mark.extended
@pytest.mark.skipif(OPENSSL is None, reason=WITHOUT_OPENSSL)
def test_tls_port_is_shared(tmp_path: Path) -> None:
    server, files = Server(tmp_path), Authority(tmp_path / "keys").sign("ours")
    options = ("--tls-port", str(server.port + 2), "--tls-auth-clients", "no")
    options += ("--tls-cert-file", files.certificate, "--tls-key-file", files.key)
    tls = {"port": server.port + 2, "ssl": True, "ssl_ca_certs": files.authority}
    with server.running(2, *options):
        with on_both_workers(lambda: redis.Redis("127.0.0.1", **tls)) as (one, other):
            assert one.mset(KEYS) and other.dbsize() == len(KEYS)
        with redis.RedisCluster("127.0.0.1", **tls) as client:
            assert {node.port - server.port for node in client.get_nodes()} == {12, 22}
            assert [client.get(key) for key in KEYS] == list(KEYS.values())


@pytest.mark.extended
def test_three_machines_survive_the_loss_of_one(tmp_path: Path) -> None:
    servers = [Server(tmp_path / name) for name in "abc"]
    seeds = ("--seeds", *(f"127.0.0.1:{server.port - 1}" for server in servers))
    with ExitStack() as stack:
        mains = []
        for name, server in zip("abc", servers, strict=True):
            mains.append(
                stack.enter_context(server.started(2, "--machine", name, *seeds, *PATIENT))
            )
            if name == "b":
                wait_until(
                    lambda: any("it needs 3 machines" in s.log.read_text() for s in servers[:2]),
                    90, "four nodes on two machines form no cluster",
                )  # fmt: skip
        for server in servers:
            server.wait_logged("Ready. Connect with")
        client = stack.enter_context(servers[0].client())
        assert client.mset(KEYS)
        nodes = json.loads(client.execute_command("MERIDIAN", "NODES"))
        machine = {node["node"]: node["machine"] for node in nodes}
        for partition in json.loads(client.execute_command("MERIDIAN", "MAP"))["partitions"]:
            assert sorted(machine[node] for node in partition["voters"]) == ["a", "b", "c"]
        voters = Counter(node["machine"] for node in nodes if node["is_metadata_voter"])
        assert 2 * max(voters.values()) < voters.total()
        mains[2].stop(signal.SIGKILL)
        wait_until(lambda: _answers(client, "KEYS", "*"), 60, "new leaders")
        servers[1].check_keys()


@pytest.mark.extended
def test_a_server_is_ready_without_a_worker_that_was_removed_while_down(tmp_path: Path) -> None:
    first, second, third = servers = [Server(tmp_path / name) for name in "abc"]
    seeds = ("--seeds", *(f"127.0.0.1:{server.port - 1}" for server in servers))
    with first.started(1, "--machine", "a", *seeds), second.started(1, "--machine", "b", *seeds):
        with third.running(2, "--machine", "c", *seeds) as main:
            with third.client() as client:
                wait_until(lambda: _answers(client, "MSET", *sum(KEYS.items(), ())), 60, "a write")
            wait_until(lambda: third.own_keys(2) > 0, 60, "worker 2 has keys")
            os.kill(workers_of(main)[2], signal.SIGSTOP)
            command = ["--server", f"127.0.0.1:{first.port}", "decommission", "c-worker-2"]
            wait_until(lambda: ctl([*command, "--wait"]) == 0, 90, "worker 2 is removed")
        with third.running(2, "--machine", "c", *seeds):
            assert "worker-2 is no longer in the cluster" in third.log.read_text()
            assert {third.next_worker() for _ in range(4)} == {1}
            third.check_keys()
        shutil.rmtree(third.directory / "worker-2")
        (third.directory / "worker-2.member").unlink()
        with third.running(1, "--machine", "c", *seeds):
            third.check_keys()


@pytest.mark.extended
def test_clients_get_no_silence_when_all_workers_have_left(tmp_path: Path) -> None:
    first, second = servers = [Server(tmp_path / name) for name in "ab"]
    seeds = ("--seeds", *(f"127.0.0.1:{server.port - 1}" for server in servers))
    options = ("--cluster-replicas", "1", *seeds, *PATIENT)
    with (
        first.started(1, "--machine", "a", *options),
        second.running(1, "--machine", "b", *options),
    ):
        command = ["--server", f"127.0.0.1:{first.port}", "decommission", "b-worker-1", "--wait"]
        assert ctl(command) == 0
        second.wait_logged("worker-1 has left the cluster")
        with pytest.raises(redis.RedisError) as raised:
            second.check_keys()
        assert not isinstance(raised.value, redis.TimeoutError)


@pytest.mark.extended
def test_a_machine_that_lost_its_disk_is_ready_when_all_workers_are(tmp_path: Path) -> None:
    first, second, lost, new = (Server(tmp_path / name) for name in "abcd")
    seeds = ("--seeds", *(f"127.0.0.1:{server.port - 1}" for server in (first, second, lost)))
    options = (*seeds, "--auto-rebalance", "no")

    def readiness() -> str:
        try:
            reply = urllib.request.urlopen(f"http://127.0.0.1:{new.port + 1}/readyz")
        except urllib.error.HTTPError as error:
            reply = error
        with reply:
            return str(reply.read().decode())

    def replace(worker: int) -> None:
        with new.client(worker) as client:
            nodes = json.loads(client.execute_command("MERIDIAN", "NODES"))
        ids = {node["client_port"] - 10 * worker: node["node"] for node in nodes}
        command = ["replace", ids[lost.port], ids[new.port], "--wait"]
        assert ctl(["--server", f"127.0.0.1:{first.port}", *command]) == 0

    with ExitStack() as stack:
        with lost.started(2, "--machine", "c", *options):
            lost.wait_logged("it needs 3 machines")
            stack.enter_context(first.started(1, "--machine", "a", *options))
            stack.enter_context(second.running(1, "--machine", "b", *options))
            lost.wait_logged("Ready. Connect with")
        stack.enter_context(new.running(2, "--machine", "c", *options))
        replace(1)
        with suppress(AssertionError):  # the assertion below shows the actual reply
            wait_until(lambda: "c-worker-2" in readiness(), 15, "it waits for the second worker")
        assert "c-worker-2" in readiness()
        replace(2)
        wait_until(lambda: readiness() == "ok\n", 30, "it is ready")
