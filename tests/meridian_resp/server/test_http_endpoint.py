"""The HTTP endpoint over real sockets and over memory streams, with good and hostile peers.

Memory streams run under a virtual clock, so that timeouts pass at once.
"""

import json
import logging
import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from logging.handlers import BufferingHandler

import attrs
import h11
import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.server.cluster_report import report_of
from meridian_resp.server.http_endpoint import (
    BODY_BYTES_MAX,
    HEADER_BYTES_MAX,
    IDLE_S,
    REQUEST_S,
    HttpEndpoint,
    HttpSources,
    serve,
    status_document,
)
from meridian_resp.session.statistics import DatabaseStatistics, ServerStatistics
from storage import StorageStatistics
from storage.statistics import LevelStatistics
from tests.cluster.metadata.maps import first_map
from tests.harness.fake_cluster import fake_cluster

GET = b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n"


def sources(*reasons: str) -> HttpSources:
    """Fixed sources; reasons make the node unhealthy."""
    return HttpSources(
        server=lambda: ServerStatistics(version="1.2.3"),
        storage=lambda: StorageStatistics(wal_size_bytes=77),
        health=lambda: reasons,
        ports=lambda: {"http": 1},
    )


def broken() -> HttpSources:
    """Sources that all fail."""

    def fail() -> ServerStatistics:
        raise RuntimeError("not now")

    good = sources()
    return HttpSources(server=fail, storage=good.storage, health=good.health, ports=good.ports)


def answers(data: bytes, methods: list[str]) -> list[tuple[int, dict[str, str], bytes]]:
    """Status, headers and body of each answer to requests with those methods."""
    found = []
    for method in methods:
        client = h11.Connection(h11.CLIENT)
        client.send(h11.Request(method=method, target="/", headers=[("Host", "x")]))
        client.send(h11.EndOfMessage())
        client.receive_data(data)
        response = client.next_event()
        assert isinstance(response, h11.Response)
        body = b""
        while isinstance(event := client.next_event(), h11.Data):
            body += event.data
        assert isinstance(event, h11.EndOfMessage)
        headers = {name.decode(): value.decode() for name, value in response.headers}
        found.append((response.status_code, headers, body))
        data = client.trailing_data[0]
    assert data == b""
    return found


async def receive_all(stream: trio.abc.ReceiveStream) -> bytes:
    """Everything up to the end of the stream."""
    received = b""
    while data := await stream.receive_some():
        received += data
    return received


@contextmanager
def lingering() -> Iterator[None]:
    """Lets a refused peer finish sending, however slow the machine is."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("meridian_resp.server.http_endpoint._LINGER_S", 60.0)
        yield


async def talk(
    *chunks: bytes, given_sources: HttpSources | None = None, connections_max: int = 64
) -> bytes:
    """What a peer receives that sends the chunks and then ends its side."""
    endpoint = HttpEndpoint(given_sources or sources(), connections_max=connections_max)
    client, server = trio.testing.memory_stream_pair()
    with lingering():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(endpoint.answer, server)
            for chunk in chunks:
                await client.send_all(chunk)
                await trio.testing.wait_all_tasks_blocked()
            await client.send_eof()
            received = await receive_all(client)
    assert endpoint.connections == 0
    return received


async def ask(
    path: str, *, method: str = "GET", headers: str = "", given_sources: HttpSources | None = None
) -> tuple[int, dict[str, str], bytes]:
    """The one answer to one request."""
    request = f"{method} {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n".encode()
    return answers(await talk(request, given_sources=given_sources), [method])[0]


@pytest.fixture
def clock() -> trio.testing.MockClock:
    """Virtual time that jumps to the next deadline when all tasks wait."""
    return trio.testing.MockClock(autojump_threshold=0)


async def test_metrics_page() -> None:
    status, headers, body = await ask("/metrics?x=y")
    assert status == 200
    assert headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert b"\nmeridian_wal_size_bytes 77.0\n" in body
    assert b"process_cpu_seconds_total" in body


async def test_metrics_page_as_openmetrics() -> None:
    """The Accept header chooses OpenMetrics."""
    accept = "Accept: application/openmetrics-text;version=1.0.0;q=0.5,a/b;version=0.0.4\r\n"
    _, headers, body = await ask("/metrics", headers=accept)
    assert headers["content-type"].startswith("application/openmetrics-text")
    assert body.endswith(b"# EOF\n")


@pytest.mark.parametrize("version", ["2.é", "x", "1.0.0x", "1" * 5000], ids=lambda text: text[:6])
@pytest.mark.parametrize("kind", ["application/openmetrics-text", "text/plain"])
async def test_a_malformed_version_gets_the_default_format(kind: str, version: str) -> None:
    status, headers, _ = await ask("/metrics", headers=f"Accept: {kind};version={version}\r\n")
    assert (status, headers["content-type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")


async def test_status_page() -> None:
    status, headers, body = await ask("/status")
    assert (status, headers["content-type"]) == (200, "application/json")
    assert json.loads(body)["version"] == "1.2.3"


async def test_health_page() -> None:
    """/healthz is 200 when all is well, else 503 with the reasons."""
    assert (await talk(GET)).startswith(b"HTTP/1.1 200 OK\r\n")
    assert (await ask("/healthz"))[::2] == (200, b"ok\n")
    status, _, body = await ask("/healthz", given_sources=sources("disk full", "loading"))
    assert (status, body) == (503, b"disk full\nloading\n")


async def test_other_paths_and_methods() -> None:
    """Unknown paths get 404. Other methods get 405 with the allowed ones."""
    assert (await ask("/../http_endpoint.py"))[0] == 404
    assert (await ask("/metrics/"))[0] == 404
    assert (await ask("/metrics", method="DELETE"))[0] == 405
    status, headers, _ = await ask("/healthz", method="POST", headers="Content-Length: 0\r\n")
    assert (status, headers["allow"]) == (405, "GET, HEAD")


@pytest.mark.parametrize("path", ["/metrics", "/status", "/healthz", "/nothing"])
async def test_head_is_get_without_the_body(path: str) -> None:
    status, headers, body = await ask(path, method="HEAD")
    get_status, get_headers, get_body = await ask(path)
    assert (status, headers["content-type"]) == (get_status, get_headers["content-type"])
    assert int(headers["content-length"]) > 0
    assert int(get_headers["content-length"]) == len(get_body)
    assert body == b""


async def test_failure_of_a_page_is_500_and_logged(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.ERROR):
        data = await talk(b"GET /status HTTP/1.1\r\nHost: x\r\n\r\n", GET, given_sources=broken())
    assert [answer[::2] for answer in answers(data, ["GET", "GET"])] == [
        (500, b"internal error\n"),
        (200, b"ok\n"),
    ]
    assert "not now" in caplog.text


async def test_an_internal_error_ends_only_its_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def fail() -> None:
        raise RuntimeError("not now")

    endpoint = HttpEndpoint(sources())
    client, server = trio.testing.memory_stream_pair()
    server.send_stream.send_all_hook = fail
    await client.send_all(GET)
    await endpoint.answer(server)
    assert "not now" in caplog.text
    assert endpoint.connections == 0


async def test_connection_is_kept_alive() -> None:
    """Requests one after the other, in one chunk, or cut anywhere share a connection."""
    for chunks in ([GET, GET], [GET + GET], [GET[:20], GET[20:] + GET[:3], GET[3:]]):
        found = answers(await talk(*chunks), ["GET", "GET"])
        assert [status for status, _, _ in found] == [200, 200]


@pytest.mark.parametrize(
    "request_bytes",
    [
        b"GET /healthz HTTP/1.0\r\n\r\n",
        b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
    ],
)
async def test_connection_is_closed_on_request(request_bytes: bytes) -> None:
    endpoint = HttpEndpoint(sources())
    client, server = trio.testing.memory_stream_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(endpoint.answer, server)
        await client.send_all(request_bytes)
        found = answers(await receive_all(client), ["GET"])
    assert (found[0][0], found[0][1]["connection"]) == (200, "close")


async def test_body_of_a_request_is_thrown_away() -> None:
    request = b"GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello"
    coded = GET[:-2] + b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"
    found = answers(await talk(request, coded, GET), ["GET"] * 3)
    assert [status for status, _, _ in found] == [200, 200, 200]


async def test_a_redis_client_is_refused_immediately() -> None:
    (found,) = answers(await talk(b"*1\r\n$4\r\nPING\r\n"), ["GET"])
    assert found[0] == 400
    assert b"http-port" in found[2]


HOSTILE = [
    (b"\0\0\0\0\r\n\r\n", 400),
    (b"*1\r\n$4\r\nPING\r\n\r\n", 400),
    (b"GET /healthz HTTP/1.1\r\n\r\n", 400),
    (b"GET /healthz HTTP/1.1\r\nHost x\r\n\r\n", 400),
    (b"GET /healthz HTTP/2.0\r\nHost: x\r\n\r\n", 505),
    (b"GET /\xff HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    (b"GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n", 400),
    (b"GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
    (b"GET /healthz HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n", 501),
    (b"GET /" + b"a" * 2 * HEADER_BYTES_MAX, 431),
    (b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * HEADER_BYTES_MAX, 431),
    (
        b"GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 999999\r\n\r\n"
        + b"x" * (BODY_BYTES_MAX + 1),
        413,
    ),
    (
        b"GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n",
        417,
    ),
]


@pytest.mark.parametrize(
    ("request_bytes", "status"), HOSTILE, ids=[f"{data[:30]!r}" for data, _ in HOSTILE]
)
async def test_hostile_requests_are_refused_and_closed(request_bytes: bytes, status: int) -> None:
    found = answers(await talk(request_bytes, GET), ["GET"])
    assert found[0][0] == status
    assert found[0][1]["connection"] == "close"


@pytest.mark.parametrize(
    ("start", "blanks"),
    [(b"a:", b" \t"), (b"a:", b"\r\n "), (b"Transfer-Encoding: chunked\r\n\r\n1;", b"  ")],
)
@pytest.mark.parametrize("pieces", [1, 40])
async def test_long_runs_of_whitespace_are_not_parsed(
    start: bytes, blanks: bytes, pieces: int
) -> None:
    chunks = [blanks * (40 // pieces)] * pieces
    data = await talk(b"GET / HTTP/1.1\r\nHost: x\r\n" + start, *chunks)
    assert answers(data, ["GET"])[0][::2] == (400, b"too much whitespace\n")


@given(st.lists(st.binary(max_size=60), max_size=6), st.booleans())
def test_garbage_never_escapes(chunks: list[bytes], after_request: bool) -> None:
    """No bytes make the endpoint raise, or answer more than it was asked."""
    first = (
        [b"GET /healthz HTTP/1.1\r\nContent-Length: 20\r\nHost: x\r\n"] if after_request else []
    )

    async def run() -> None:
        received = await talk(*first, *filter(None, chunks))
        assert received == b"" or received.startswith(b"HTTP/1.1 ")

    logger, records = logging.getLogger(HttpEndpoint.__module__), BufferingHandler(100)
    logger.addHandler(records)
    try:
        trio.run(run)
    finally:
        logger.removeHandler(records)
    assert not records.buffer


async def test_silent_connection_is_closed(clock: trio.testing.MockClock) -> None:
    client, server = trio.testing.memory_stream_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(HttpEndpoint(sources()).answer, server)
        started = trio.current_time()
        assert await receive_all(client) == b""
        assert trio.current_time() - started == pytest.approx(IDLE_S, abs=0.1)


async def test_slow_request_is_refused(clock: trio.testing.MockClock) -> None:
    client, server = trio.testing.memory_stream_pair()
    started = trio.current_time()

    async def drip() -> None:
        for byte in GET * 10:
            await client.send_all(bytes([byte]))
            with trio.move_on_after(1):  # of virtual time
                await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(HttpEndpoint(sources()).answer, server)
        nursery.start_soon(drip)
        found = answers(await receive_all(client), ["GET"])
        assert found[0][0] == 408
        assert REQUEST_S <= trio.current_time() - started <= REQUEST_S + 3
        nursery.cancel_scope.cancel()


async def test_reader_that_never_reads_is_given_up(clock: trio.testing.MockClock) -> None:
    client, server = trio.testing.lockstep_stream_pair()
    endpoint = HttpEndpoint(sources())
    with trio.move_on_after(IDLE_S) as patience:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(endpoint.answer, server)
            await client.send_all(GET)
    assert not patience.cancelled_caught
    assert endpoint.connections == 0


async def test_a_connection_above_the_limit_replaces_the_longest_wait() -> None:
    endpoint = HttpEndpoint(sources(), connections_max=2)
    clients = []
    async with trio.open_nursery() as nursery:
        for begin in (b"GET /he", b"", b""):
            client, server = trio.testing.memory_stream_pair()
            nursery.start_soon(endpoint.answer, server)
            if begin:
                await client.send_all(begin)
            await trio.testing.wait_all_tasks_blocked()
            clients.append(client)
        assert await clients[0].receive_some() == b""
        for client in clients[1:]:
            await client.send_all(GET)
            await client.send_eof()
            assert answers(await receive_all(client), ["GET"])[0][0] == 200
    assert endpoint.connections == 0


async def test_connections_are_refused_while_all_are_being_answered() -> None:
    endpoint = HttpEndpoint(sources(), connections_max=0)
    client, server = trio.testing.memory_stream_pair()
    await endpoint.answer(server)
    assert answers(await receive_all(client), ["GET"])[0][0] == 503


async def test_peer_that_resets_is_forgotten() -> None:
    endpoint = HttpEndpoint(sources())
    client, server = trio.testing.memory_stream_pair()
    await client.send_all(GET)
    await client.aclose()
    await endpoint.answer(server)
    assert endpoint.connections == 0


async def test_cancellation_lets_an_answer_finish() -> None:
    client, server = trio.testing.lockstep_stream_pair()
    idle_client, idle_server = trio.testing.memory_stream_pair()
    endpoint = HttpEndpoint(sources())
    received = b""

    async def read_late() -> None:
        nonlocal received
        await trio.testing.wait_all_tasks_blocked()
        serving.cancel_scope.cancel()
        received = await receive_all(client)

    async with trio.open_nursery() as reading:
        async with trio.open_nursery() as serving:
            serving.start_soon(endpoint.answer, server)
            serving.start_soon(endpoint.answer, idle_server)
            await client.send_all(GET)
            reading.start_soon(read_late)
    assert answers(received, ["GET"])[0][::2] == (200, b"ok\n")
    assert await receive_all(idle_client) == b""


async def served(act: Callable[[int], Awaitable[None]]) -> None:
    """Run `act` with the port of an endpoint on a real socket."""
    async with trio.open_nursery() as nursery:
        port = await nursery.start(serve, "127.0.0.1", 0, sources())
        await act(port)
        nursery.cancel_scope.cancel()


async def test_real_sockets() -> None:
    """Requests over TCP are answered, several connections at a time."""

    async def act(port: int) -> None:
        streams = [await trio.open_tcp_stream("127.0.0.1", port) for _ in range(3)]
        for stream in streams:
            await stream.send_all(GET)
            await stream.send_eof()
        for stream in streams:
            assert answers(await receive_all(stream), ["GET"])[0][::2] == (200, b"ok\n")
            await stream.aclose()

    await served(act)


async def test_refusal_reaches_a_peer_that_goes_on_sending() -> None:

    async def act(port: int) -> None:
        stream = await trio.open_tcp_stream("127.0.0.1", port)
        await stream.send_all(b"x" * 100_000)
        await stream.send_eof()
        assert (await receive_all(stream)).startswith(b"HTTP/1.1 4")
        await stream.aclose()

    with lingering():
        await served(act)


async def test_abortive_close_is_survived() -> None:
    """A peer that resets its connection does not disturb the next one."""

    async def act(port: int) -> None:
        stream = await trio.open_tcp_stream("127.0.0.1", port)
        await stream.send_all(GET[:10])
        stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        await stream.aclose()
        stream = await trio.open_tcp_stream("127.0.0.1", port)
        await stream.send_all(GET)
        await stream.send_eof()
        assert answers(await receive_all(stream), ["GET"])[0][0] == 200
        await stream.aclose()

    await served(act)


async def test_address_in_use_is_an_error() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        with pytest.raises(OSError, match="in use"):
            await serve("127.0.0.1", taken.getsockname()[1], sources())


SERVER = ServerStatistics(
    version="1.2.3",
    run_id="a" * 40,
    process_id=7,
    started_at_s=1_700_000_000.25,
    uptime_s=12.34567,
    connected_clients=3,
    resident_bytes=1000,
    databases=(DatabaseStatistics(index=0, keys=9, expiring=4),),
)
STORAGE = StorageStatistics(wal_size_bytes=5, levels=(LevelStatistics(level=0, tables=2),))


def document(*reasons: str) -> dict[str, object]:
    """The document of a node that is unhealthy for the reasons, after a trip through JSON."""
    sources = HttpSources(
        server=lambda: SERVER,
        storage=lambda: STORAGE,
        health=lambda: reasons,
        ports=lambda: {"client": 7401, "gossip": 7400, "http": 7402},
    )
    result: dict[str, object] = json.loads(json.dumps(trio.run(status_document, sources)))
    return result


def test_status_describes_the_node() -> None:
    found = document()
    assert found["version"] == "1.2.3"
    assert found["node"] == {
        "run_id": "a" * 40,
        "process_id": 7,
        "started_at": "2023-11-14T22:13:20+00:00",
        "uptime_s": 12.346,
    }
    assert found["ports"] == {"client": 7401, "gossip": 7400, "http": 7402}
    assert found["health"] == {"is_healthy": True, "reasons": []}
    assert '"connected": 3' in json.dumps(found["clients"])
    assert '"resident_bytes": 1000' in json.dumps(found["memory"])
    assert '[{"index": 0, "keys": 9, "expiring": 4}]' in json.dumps(found["keyspace"])


def test_a_server_without_a_cluster_says_so() -> None:
    assert document()["cluster"] is None


def test_a_node_of_a_cluster_shows_it() -> None:
    report = report_of(fake_cluster(first_map(3)))
    sources = HttpSources(
        server=lambda: SERVER,
        storage=lambda: STORAGE,
        health=lambda: (),
        ports=dict,
        cluster=lambda: report,
    )
    shown = json.loads(json.dumps(trio.run(status_document, sources)))["cluster"]
    assert shown == json.loads(json.dumps(trio.run(report.describe)))


def test_carries_every_number_of_the_engine() -> None:
    storage = document()["storage"]
    assert storage == json.loads(json.dumps(attrs.asdict(STORAGE)))


def test_status_lists_why_the_node_is_unhealthy() -> None:
    assert document("the disk is full")["health"] == {
        "is_healthy": False,
        "reasons": ["the disk is full"],
    }


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (GET.replace(b"GET", b"HEAD") + b"nonsense\r\n\r\n", b"400"),
        (b"HEAD / HTTP/2.0\r\nHost: x\r\n\r\n", b"505"),
    ],
)
async def test_a_refusal_during_or_after_a_head_request(data: bytes, status: bytes) -> None:
    assert b"HTTP/1.1 " + status in await talk(data)
