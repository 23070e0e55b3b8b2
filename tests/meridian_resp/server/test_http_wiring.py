"""The HTTP endpoint on a node."""

import errno
import json
import socket

import pytest
import trio

from compat_tests.ports import free_port
from meridian_resp.config.sources import Origin, Provenance
from meridian_resp.server import http_endpoint
from meridian_resp.server.http_wiring import serve_http, slow_commands
from storage.errors import CorruptionError
from tests.harness.failing_files import FailWhile
from tests.harness.simulated_server import LiveClient, SimulatedServer, serving


async def get(port: int, path: str) -> tuple[int, bytes]:
    """Status and body of a page."""
    stream = await trio.open_tcp_stream("127.0.0.1", port)
    async with stream:
        await stream.send_all(
            f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode()
        )
        received = b"".join([part async for part in stream])
    head, _, body = received.partition(b"\r\n\r\n")
    return int(head.split()[1]), body


async def test_errors_of_a_failing_disk_are_counted() -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET a 1")
        server.files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: True)
        assert (await client.ask("SET a 2", "SET b 2")).count(b"-UNKNOWN") == 2
        assert server.node.statistics().errors_by_code == {"UNKNOWN": 2}
        assert (await client.ask("SAVE")).startswith(b"-ERR")
        assert server.node.statistics().errors_by_code == {"UNKNOWN": 2, "ERR": 1}


async def test_pages_show_the_node() -> None:
    """Metrics and status come from its statistics, health from the engine."""
    port = free_port()
    async with serving(http_port=port) as server:
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_http, server.node)
            code, body = await get(port, "/metrics")
            assert code == 200
            assert b"meridian_requests_total" in body
            code, body = await get(port, "/status")
            assert code == 200
            assert server.node.run_id in json.dumps(json.loads(body))
            assert (await get(port, "/healthz"))[0] == 200
            server.files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: True)
            reply = await LiveClient(server.io.connect()).ask("SET a 1")
            assert reply.startswith(b"-UNKNOWN")
            code, body = await get(port, "/healthz")
            assert code == 503
            assert b"writes are refused" in body
            nursery.cancel_scope.cancel()


def test_the_status_shows_no_arguments_and_no_new_names_of_commands() -> None:
    server = SimulatedServer(slowlog_log_slower_than_us=0)
    server.table.rename(b"set", b"secret-name")
    server.open().ask(server.connect(), "secret-name secret-key secret-value")
    (shown,) = slow_commands(server.node)
    assert shown["command"] == "set" and "secret" not in json.dumps(shown)


async def test_a_port_in_use_is_named(caplog: pytest.LogCaptureFixture) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        async with serving(http_port=port) as server:
            await serve_http(server.node)
            assert "choose another port with http-port" in caplog.text
            chosen = {"http_port": Provenance(Origin.ARGUMENT)}
            server.node.settings.record_provenances(chosen)
            with pytest.raises(ExceptionGroup) as raised:
                await serve_http(server.node)
    message = str(raised.value.exceptions[0])
    assert message.startswith(f"can't listen for HTTP on 127.0.0.1 port {port}: ")


async def test_unreadable_tables_make_the_node_unhealthy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    port = free_port()
    async with serving(http_port=port) as server:

        def damaged(key: bytes) -> bytes | None:
            raise CorruptionError("table_0000000003.sst", 0, "a block's checksum does not match")

        client = LiveClient(server.io.connect())
        monkeypatch.setattr(server.engine.store, "get", damaged)
        assert (await client.ask("GET a")).startswith(b"-ERR storage can't be read")
        assert b"meridian_read_failures:1\r\n" in await client.ask("INFO persistence")
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_http, server.node)
            code, body = await get(port, "/healthz")
            assert code == 503
            assert b"1 commands have failed because data could not be read" in body
            assert b"table_0000000003.sst" in body
            nursery.cancel_scope.cancel()


@pytest.fixture
def only_ipv6_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulates a machine whose only address is ::1."""

    async def serve(host: str, *_: object, task_status: trio.TaskStatus[None]) -> None:
        if host != "::1":
            raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")
        task_status.started()
        await trio.sleep_forever()

    monkeypatch.setattr(http_endpoint, "serve", serve)


@pytest.mark.usefixtures("only_ipv6_loopback")
@pytest.mark.parametrize(
    ("addresses", "message"),
    [
        (("::1",), "Status page: http://[::1]:7402/"),
        (("-192.0.2.1", "::1"), "Status page: http://[::1]:7402/"),
        (("-192.0.2.1",), "No metrics and status"),
    ],
)
async def test_the_log_names_the_first_available_address(
    addresses: tuple[str, ...], message: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "meridian")
    async with serving(http_port=7402, http_bind=addresses) as server:
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_http, server.node)
            nursery.cancel_scope.cancel()
    assert message in caplog.text


@pytest.mark.usefixtures("only_ipv6_loopback")
async def test_a_missing_required_address_is_an_error() -> None:
    async with serving(http_port=7402, http_bind=("192.0.2.1",)) as server:
        with pytest.raises(ExceptionGroup) as raised:
            await serve_http(server.node)
    assert "for HTTP on 192.0.2.1" in str(raised.value.exceptions[0])
