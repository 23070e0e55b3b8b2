"""TLS for clients, with real processes and real client libraries."""

import re
import select
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import cast

import pytest
import redis

from compat_tests.ports import free_port_range
from meridian_resp.server.tls import HANDSHAKES_SPARE
from tests.harness.certificates import OPENSSL, WITHOUT_OPENSSL, Authority, Credentials
from tests.harness.cluster_processes import PATIENT, agree, cluster_of, wait_until
from tests.harness.server_process import Wire, free_port, launch, running
from tools.ctl.__main__ import main as ctl

pytestmark = pytest.mark.skipif(OPENSSL is None, reason=WITHOUT_OPENSSL)

NOT_UPDATED = b"Unable to update TLS configuration. Check server logs."


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ours"))


@pytest.fixture(scope="module")
def ours(authority: Authority) -> Credentials:
    return authority.sign("ours")


@pytest.fixture(scope="module")
def stranger(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Credentials:
    return Authority(tmp_path_factory.mktemp("other")).sign("stranger", trusts=authority)


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory, ours: Credentials) -> Iterator[int]:
    """The port of a server that has no plain one."""
    number = free_port()
    options = ("--port", "0", "--tls-port", str(number), "--value-size-max-bytes", "32mb")
    with running(tmp_path_factory.mktemp("data"), *options, *options_of(ours)):
        yield number


def options_of(files: Credentials) -> tuple[str, ...]:
    return (
        *("--tls-cert-file", files.certificate, "--tls-key-file", files.key),
        *("--tls-ca-cert-file", files.authority),
    )


def connect(port: int, context: ssl.SSLContext) -> Wire:
    wire = Wire(("127.0.0.1", port))
    wire.socket = context.wrap_socket(wire.socket, server_hostname="127.0.0.1")
    return wire


def is_served(port: int, context: ssl.SSLContext) -> bool:
    try:
        with connect(port, context) as wire:
            return wire.ask("PING") == b"+PONG"
    except ssl.SSLError, ConnectionError:
        return False


def library_options(files: Credentials) -> dict[str, object]:
    paths = {"ssl_certfile": files.certificate, "ssl_keyfile": files.key}
    return {"host": "127.0.0.1", "ssl": True, "ssl_ca_certs": files.authority, **paths}


def tool_options(files: Credentials) -> list[str]:
    return ["--tls", "--cacert", files.authority, "--cert", files.certificate, "--key", files.key]


def test_redis_cli(redis_cli: str, port: int, ours: Credentials) -> None:
    command = [redis_cli, "-p", str(port), *tool_options(ours), "INCRBY", "cli", "7"]
    assert subprocess.run(command, capture_output=True, check=True).stdout == b"7\n"


def test_redis_py_with_large_values_and_pipelines(port: int, ours: Credentials) -> None:
    value = bytes(range(251)) * 40_000
    with redis.Redis(port=port, **library_options(ours)) as client:
        assert client.set("large", value)
        pipeline = client.pipeline(transaction=False)
        for _ in range(2):
            pipeline.get("large")
            for _ in range(2000):
                pipeline.incr("counter")
        assert pipeline.execute() == [value, *range(1, 2001), value, *range(2001, 4001)]


def test_meridian_ctl(port: int, ours: Credentials, capsys: pytest.CaptureFixture[str]) -> None:
    server = ["--server", f"127.0.0.1:{port}"]
    assert ctl([*server, *tool_options(ours), "health"]) == 0
    assert ctl([*server, "health", *tool_options(ours)[1:]]) == 0
    assert ctl([*server, "health"]) == 1
    assert ctl([*server, "--tls", "health"]) == 1
    assert "certificate verify failed" in capsys.readouterr().err
    assert ctl([*server, "--cacert", "missing.pem", "health"]) == 1
    assert "cannot use missing.pem" in capsys.readouterr().err


def test_meridian_ctl_accepts_an_authority_without_key_usage(tmp_path: Path) -> None:
    """`openssl req -x509` makes such authorities, and the server and redis-cli accept them."""
    files, number = Authority(tmp_path, has_key_usage=False).sign("server"), free_port()
    with running(tmp_path / "data", "--tls-port", str(number), *options_of(files)):
        assert ctl(["--server", f"127.0.0.1:{number}", *tool_options(files), "health"]) == 0


def test_backup_and_restore(port: int, ours: Credentials, tmp_path: Path) -> None:
    server = ["--server", f"127.0.0.1:{port}", *tool_options(ours)]
    value = bytes(range(251)) * 4000
    with redis.Redis(port=port, **library_options(ours)) as client:
        client.flushall()
        client.set("kept", value)
        assert ctl([*server, "backup", str(tmp_path / "b")]) == 0
        client.flushall()
        assert ctl([*server, "restore", str(tmp_path / "b")]) == 0
        assert client.get("kept") == value


def test_clients_need_a_certificate_of_the_authority(
    port: int, ours: Credentials, stranger: Credentials
) -> None:
    assert not is_served(port, ours.client_context(shows_certificate=False))
    assert not is_served(port, stranger.client_context())
    assert is_served(port, ours.client_context())


def test_stalled_handshakes_delay_no_client(port: int, ours: Credentials) -> None:
    with ExitStack() as stack:
        for _ in range(200):
            stack.enter_context(Wire(("127.0.0.1", port))).socket.sendall(b"\x16\3\1\2\0\1")
        assert is_served(port, ours.client_context())


def count_open(wires: list[Wire]) -> int:
    """Counts the connections that the server has neither answered nor closed."""
    poll = select.poll()
    for wire in wires:
        poll.register(wire.socket, select.POLLIN)
    return len(wires) - len(poll.poll(0))


def test_handshakes_give_their_descriptors_to_plain_clients(
    tmp_path: Path, ours: Credentials
) -> None:
    plain, port = free_port(), free_port()
    options = ("--tls-port", str(port), "--maxclients", "50", *options_of(ours))
    with running(tmp_path, *options, port=plain), ExitStack() as stack:
        silent = [stack.enter_context(Wire(("127.0.0.1", port))) for _ in range(60)]
        assert is_served(port, ours.client_context())
        for clients in range(1, 41):
            wire = stack.enter_context(Wire(("127.0.0.1", plain)))
            assert wire.ask("PING") == b"+PONG"
            assert clients + count_open(silent) <= 50 + HANDSHAKES_SPARE


def test_both_ports_of_a_worker_share_the_limit_of_handshakes(
    tmp_path: Path, ours: Credentials
) -> None:
    plain = free_port_range(13)
    options = ("--tls-port", str(plain + 1), "--gossip-port", str(plain + 2), "--workers", "1")
    options += ("--maxclients", "50", *options_of(ours))
    with running(tmp_path, *options, port=plain), ExitStack() as stack:
        silent = []
        for port in (plain + 1, plain + 11):
            silent += [stack.enter_context(Wire(("127.0.0.1", port))) for _ in range(60)]
            assert is_served(port, ours.client_context())
        assert count_open(silent) <= 50 + HANDSHAKES_SPARE


def test_a_blocked_client_that_half_closes_pops_nothing(port: int, ours: Credentials) -> None:
    with connect(port, ours.client_context()) as wire:
        wire.send("BLPOP jobs 0")
        socket.socket.shutdown(wire.socket, socket.SHUT_WR)
        assert b"job" not in wire.read(100)
    with connect(port, ours.client_context()) as wire:
        assert (wire.ask("RPUSH jobs job"), wire.ask("LLEN jobs")) == (b":1", b":1")


def test_unread_input_does_not_cut_off_earlier_replies(port: int, ours: Credentials) -> None:
    element = "v" * 900_000
    with connect(port, ours.client_context()) as wire:
        wire.send(f"RPUSH large {element}", "PING")
        assert (wire.reply(), wire.reply()) == (b":1", b"+PONG")
        wire.send("LPOP large", "WAIT 1 0", "PING")
        received = wire.socket.recv(1)
        wire.send("PING")  # the server does not read it, because a command is queued behind WAIT
        socket.socket.shutdown(wire.socket, socket.SHUT_WR)
        while data := wire.socket.recv(16):  # slower than the server
            received += data.replace(b"v", b"")
        assert received == b"$900000\r\n\r\n"


def test_a_closing_alert_behind_a_pipeline_ends_a_pop(port: int, ours: Credentials) -> None:
    with connect(port, ours.client_context()) as wire:
        wire.send("PING", "BLPOP tasks 0", "PING")
        assert wire.reply() == b"+PONG"
        wire.socket = cast(ssl.SSLSocket, wire.socket).unwrap()  # waits for the server's alert
        with connect(port, ours.client_context()) as other:
            assert (other.ask("RPUSH tasks job"), other.ask("LLEN tasks")) == (b":1", b":1")


def test_a_new_client_can_kill_a_script(port: int, ours: Credentials) -> None:
    with connect(port, ours.client_context()) as busy:
        assert busy.ask("CONFIG SET busy-reply-threshold 10") == b"+OK"
        busy.socket.sendall(b'EVAL "while true do end" 0\r\n')
        with connect(port, ours.client_context()) as other:
            assert other.ask("SCRIPT KILL") == b"+OK"
        assert b"killed" in busy.reply()


def test_config_set(tmp_path: Path, authority: Authority, stranger: Credentials) -> None:
    files, number = authority.sign("renewed"), free_port()
    context, anonymous = files.client_context(), files.client_context(shows_certificate=False)

    def serial_number() -> object:
        with connect(number, context) as wire:
            return wire.socket.getpeercert()["serialNumber"]

    with running(tmp_path) as server, server.connect() as plain:
        assert plain.ask(f"CONFIG SET tls-port {number}").endswith(NOT_UPDATED)
        options = " ".join(word.removeprefix("--") for word in options_of(files))
        assert plain.ask(f"CONFIG SET tls-port {number} {options}") == b"+OK"
        with connect(number, context) as early:
            first = serial_number()
            authority.sign("renewed", password="secret")
            assert plain.ask(f"CONFIG SET tls-key-file {files.key}").endswith(NOT_UPDATED)
            assert serial_number() == first
            assert plain.ask("CONFIG SET tls-key-file-pass secret") == b"+OK"
            second = serial_number()
            authority.sign("renewed", password="secret")
            assert plain.ask(f"CONFIG SET tls-cert-file {files.certificate}") == b"+OK"
            assert len({first, second, serial_number()}) == 3

            assert plain.ask("CONFIG SET tls-auth-clients optional") == b"+OK"
            assert is_served(number, anonymous)
            assert not is_served(number, stranger.client_context())

            anonymous.maximum_version = ssl.TLSVersion.TLSv1_2
            cipher = "ECDHE-ECDSA-CHACHA20-POLY1305"
            assert plain.ask(f"CONFIG SET tls-ciphers {cipher}") == b"+OK"
            with connect(number, anonymous) as wire:
                assert (wire.socket.cipher()[0], wire.ask("PING")) == (cipher, b"+PONG")
            assert plain.ask("CONFIG SET tls-protocols TLSv1.3") == b"+OK"
            assert not is_served(number, anonymous)
            for wrong in ("tls-protocols TLSv1.1", "tls-ciphers none", "tls-ca-cert-dir missing"):
                assert plain.ask(f"CONFIG SET {wrong}").endswith(NOT_UPDATED)

            assert plain.ask(f"CONFIG SET tls-port {server.port}").startswith(b"-ERR")
            assert is_served(number, context)
            assert plain.ask("CONFIG SET tls-port 0") == b"+OK"
            assert not is_served(number, context)
            assert early.ask("PING") == b"+PONG"


def test_a_refused_config_set_admits_no_stranger(
    tmp_path: Path, authority: Authority, ours: Credentials
) -> None:
    """The old options cannot be applied again, because their key is gone."""
    old, number = authority.sign("old"), free_port()
    options = ("--tls-port", str(number), *options_of(old))
    with running(tmp_path, *options) as server, server.connect() as plain:
        Path(old.key).unlink()
        files = f"tls-cert-file {ours.certificate} tls-key-file {ours.key}"
        reply = plain.ask(f"CONFIG SET {files} tls-auth-clients no port {number}")
        assert b"Unable to listen" in reply
        assert not is_served(number, ours.client_context(shows_certificate=False))
        assert is_served(number, ours.client_context())


def test_an_expired_certificate_does_not_replace_a_valid_one(
    tmp_path: Path, authority: Authority, ours: Credentials
) -> None:
    expired, number = authority.sign("expired", days=-1), free_port()
    with open(expired.certificate, "a") as chain:
        chain.write(authority.certificate.read_text())
    change = "CONFIG SET tls-cert-file {0.certificate} tls-key-file {0.key}".format
    options = ("--tls-port", str(number), *options_of(expired))
    with running(tmp_path, *options) as server, server.connect() as plain:
        assert "expired.pem has expired, so clients" in "".join(server.log)
        assert plain.ask(change(expired)) == b"+OK"
        assert plain.ask(change(ours)) == b"+OK"
        assert plain.ask(change(expired)).endswith(NOT_UPDATED)
        assert is_served(number, ours.client_context())


def test_a_node_warns_of_its_expired_certificate(tmp_path: Path, authority: Authority) -> None:
    options = options_of(authority.sign("expired", days=-1))
    for_nodes = [word.replace("--tls-", "--cluster-tls-") for word in options]
    with running(tmp_path, "--cluster-enabled", "yes", *for_nodes) as server:
        warning = f"expired.pem or its authority in {authority.certificate} has expired"
        assert warning in "".join(server.log)


def test_a_directory_of_authorities(tmp_path: Path, ours: Credentials) -> None:
    trusted, number = tmp_path / "trusted", free_port()
    trusted.mkdir()
    (trusted / "ours.pem").write_bytes(Path(ours.authority).read_bytes())
    subprocess.run([str(OPENSSL), "rehash", trusted], check=True)
    options = ("--tls-port", str(number), *options_of(ours)[:4])
    refused = launch(tmp_path / "data", *options)
    assert refused.wait_end() == 1
    assert "tls-port needs tls-ca-cert-file" in "".join(refused.log)
    with running(tmp_path / "data", *options, "--tls-ca-cert-dir", str(trusted)):
        assert is_served(number, ours.client_context())


def test_a_cluster_gives_each_client_ports_of_its_kind(tmp_path: Path, ours: Credentials) -> None:
    options = (*PATIENT, *options_of(ours), "--cluster-redirects", "yes")
    ports = [free_port(), free_port()]
    with cluster_of(tmp_path, 2, options=options) as (first, second):
        first.ask(f"CONFIG SET tls-port {ports[0]}", "CLUSTER ADDSLOTSRANGE 0 8191")
        second.ask("CLUSTER ADDSLOTSRANGE 8192 16383")
        first.ask(f"CLUSTER MEET 127.0.0.1 {second.port} {second.gossip_port}")
        wait_until(lambda: agree([first, second]), 60, "the cluster is formed")
        moved = b"-MOVED 12182 127.0.0.1:%d"
        wait_until(lambda: first.ask("GET foo") == moved % second.port, 60, "a leader")
        with connect(ports[0], ours.client_context()) as wire:
            # The second node has no TLS port yet.
            assert wire.ask("SET foo forwarded") == b"+OK"
            assert b"127.0.0.1:0@" in wire.ask("CLUSTER NODES")
            assert second.ask(f"CONFIG SET tls-port {ports[1]}") == b"+OK"
            wait_until(lambda: wire.ask("GET foo") == moved % ports[1], 60, "gossip")
            assert wire.ask("WATCH foo") == moved % ports[1]
        assert first.ask("GET foo") == moved % second.port
        assert set(first.nodes()) == {f"127.0.0.1:{node.port}" for node in (first, second)}
        with redis.Redis(port=ports[0], protocol=2, **library_options(ours)) as client:
            client.response_callbacks.clear()
            for command in ("CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "ROLE"):
                words = re.findall(r"\w+", str(client.execute_command(command)))
                assert str(ports[1]) in words, command
                assert str(second.port) not in words, command
        with redis.RedisCluster(port=ports[0], **library_options(ours)) as cluster:
            assert sorted(node.port for node in cluster.get_nodes()) == sorted(ports)
            assert cluster.get("foo") == b"forwarded"


def test_a_redis_conf_with_users_is_rewritten_and_its_keys_are_copied(
    tmp_path: Path, ours: Credentials
) -> None:
    """As in Redis, relative paths begin at `dir`."""
    data, conf, number = tmp_path / "data", tmp_path / "redis.conf", free_port()
    data.mkdir()
    lines = [f"dir {data}", f"tls-port {number}", "user admin on >secret ~* +@all"]
    for name, path in zip(options_of(ours)[::2], options_of(ours)[1::2], strict=True):
        (data / name[2:]).write_bytes(Path(path).read_bytes())
        lines.append(f"{name[2:]} {name[2:]}")
    conf.write_text("\n".join(lines))
    tool = ["--server", f":{number}", *tool_options(ours), "--password", "secret", "--user"]
    with running(data, str(conf)), connect(number, ours.client_context()) as wire:
        assert wire.ask("ACL SETUSER copier on >secret ~* +@all -@admin +config|get") == b"+OK"
        assert wire.ask("HSETEX hash EXAT 4000000000 FIELDS 1 a 1") == b":1"
        assert wire.ask("CONFIG REWRITE") == b"+OK"
    with running(data, str(conf)), connect(number, ours.client_context()) as wire:
        assert ctl([*tool, "copier", "export", str(tmp_path / "dump.rdb")]) == 0
        assert wire.ask("FLUSHALL") == b"+OK"
        assert ctl([*tool, "copier", "import", str(tmp_path / "dump.rdb")]) == 0
        assert (wire.ask("HEXPIRETIME hash FIELDS 1 a"), wire.reply()) == (b"*1", b":4000000000")
