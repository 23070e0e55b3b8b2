"""A small HTTP server for the status page, `/status`, `/metrics` and health checks: h11 on Trio.

It shares the process with the reactor, so everything has a limit: the number of connections, the
size of headers and body, the time for a request to arrive and for a response to be sent. It only
reads statistics, needs no authentication and should listen where only operators reach it.

A connection above the limit replaces the one that has waited longest for a request. So a process
that opens connections and sends nothing cannot make health checks fail.

Tasks: one per connection, in the nursery that `serve` opens through `trio.serve_listeners`. When
cancelled, connections that wait for a request end at once; a response that is being sent may take
`_SEND_S` more.
"""

import json
import logging
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from email.utils import formatdate
from http import HTTPStatus
from importlib import resources
from typing import Final

import attrs
import h11
import msgspec
import trio
from attrs import frozen

from meridian_resp.commands.cluster.meridian_values import JsonObject, JsonValue
from meridian_resp.server.cluster_report import ClusterReport
from meridian_resp.server.metrics import MeridianCollector, render_metrics
from meridian_resp.session.statistics import ServerStatistics
from storage import StorageStatistics

logger = logging.getLogger(__name__)

CONNECTIONS_MAX: Final = 64
HEADER_BYTES_MAX: Final = 16 * 1024
BODY_BYTES_MAX: Final = 64 * 1024
#: Timeouts for the next request to begin, and for a request to arrive completely.
IDLE_S: Final = 75.0
REQUEST_S: Final = 10.0
_SEND_S: Final = 5.0
#: How long, and how many bytes, to read from a client after an error.
_LINGER_S: Final = 1.0
_LINGER_BYTES_MAX: Final = 256 * 1024
_RECEIVE_BYTES: Final = 16 * 1024
#: The patterns of h11 take quadratic time for a run of whitespace: 7 s for 32 KB (2026-12-31).
#: Line ends count too, because h11 joins folded lines.
_TOO_MANY_BLANKS: Final = b" " * 65
_AS_BLANKS: Final = bytes.maketrans(b"\t\r\n", b"   ")
_TEXT: Final = "text/plain; charset=utf-8"
#: Sent immediately to a Redis client, which would otherwise wait until its timeout.
_NOT_RESP: Final = "this port (http-port) speaks HTTP; Redis clients connect to another one (port)"
#: The files of the status page by path, with their content types.
_FILES: Final = {
    b"/": ("index.html", "text/html"),
    b"/page.css": ("page.css", "text/css"),
    b"/page.js": ("page.js", "text/javascript"),
    b"/icon.svg": ("icon.svg", "image/svg+xml"),
}
_REPORTS: Final = (b"/metrics", b"/status", b"/healthz", b"/readyz", b"/livez")
#: The browser loads nothing from other servers and runs no inline script.
_POLICY: Final = ("Content-Security-Policy", "default-src 'self'; base-uri 'none'")


@frozen
class _Page:
    """A response: status code, body, content type and additional headers."""

    status: int
    body: bytes
    content_type: str = _TEXT
    headers: Sequence[tuple[str, str]] = ()


class _RefusedError(Exception):
    """The request gets an error response, and the connection is closed."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.page = _Page(status, f"{text}\n".encode())


async def serve(
    host: str,
    port: int,
    sources: HttpSources,
    *,
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serves requests until cancelled, and reports its port to `nursery.start`.

    Raises:
        OSError: the address cannot be listened on.
    """
    endpoint = HttpEndpoint(sources)
    listeners = await trio.open_tcp_listeners(port, host=host)
    task_status.started(listeners[0].socket.getsockname()[1])
    await trio.serve_listeners(endpoint.answer, listeners)


class HttpEndpoint:
    """Serves the requests of any number of connections."""

    def __init__(self, sources: HttpSources, *, connections_max: int = CONNECTIONS_MAX) -> None:
        self._sources = sources
        self._collector = MeridianCollector(sources.server, sources.storage, sources.cluster)
        self._connections_max = connections_max
        directory = resources.files(__package__) / "page"
        self._files = {
            path: _Page(200, (directory / name).read_bytes(), f"{kind}; charset=utf-8", [_POLICY])
            for path, (name, kind) in _FILES.items()
        }
        self.connections = 0
        #: Connections without a current request, the one that has waited longest first.
        self._waiting: dict[_Connection, None] = {}

    async def answer(self, stream: trio.abc.Stream) -> None:
        """Serves one connection until it closes, fails or is cancelled; closes the stream."""
        self.connections += 1
        try:
            connection = _Connection(stream)
            if self.connections > self._connections_max and not self._close_longest_waiting():
                await connection.send(_Page(503, b"too many connections\n"), is_last=True)
            else:
                await self._serve_requests(connection)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # the peer closed the connection
        except Exception:
            logger.exception("Internal error in an HTTP connection")
        finally:
            self.connections -= 1
            with trio.CancelScope(shield=True, deadline=trio.current_time() + _SEND_S):
                await stream.aclose()

    def _close_longest_waiting(self) -> bool:
        """Closes the connection that has waited longest; returns False if all have a current
        request.
        """
        connection = next(iter(self._waiting), None)
        if connection is None:
            return False
        del self._waiting[connection]
        connection.stop_waiting()
        return True

    async def _serve_requests(self, connection: _Connection) -> None:
        while True:
            try:
                self._waiting[connection] = None
                try:
                    request = await connection.next_request()
                finally:
                    self._waiting.pop(connection, None)
                if request is None:
                    return
                page = await self._page(request)
            except _RefusedError as refused:
                await connection.refuse(refused.page)
                return
            if not await connection.send(page):
                return

    async def _page(self, request: h11.Request) -> _Page:
        """Returns the requested page. Internal errors are logged, with status 500 as response."""
        path = request.target.partition(b"?")[0]
        if path not in _REPORTS and path not in _FILES:
            return _Page(404, b"not found: try /, %b\n" % b", ".join(_REPORTS))
        if request.method not in (b"GET", b"HEAD"):
            return _Page(405, b"only GET and HEAD\n", headers=[("Allow", "GET, HEAD")])
        if path in _FILES:
            return self._files[path]
        try:
            if path == b"/metrics":
                return await self._metrics(request)
            if path == b"/status":
                # The indenting encoder of `json` is written in Python and would delay clients.
                compact = json.dumps(await status_document(self._sources)).encode()
                body = msgspec.json.format(compact) + b"\n"
                return _Page(200, body, "application/json")
            if path == b"/livez":
                return _Page(200, b"ok\n")
            reasons = self._sources.readiness() if path == b"/readyz" else self._sources.health()
            if reasons:
                return _Page(503, "\n".join([*reasons, ""]).encode())
            return _Page(200, b"ok\n")
        except Exception:
            logger.exception("The page %s could not be made", path.decode("ascii", "replace"))
            return _Page(500, b"internal error\n")

    async def _metrics(self, request: h11.Request) -> _Page:
        accept = b",".join(value for name, value in request.headers if name == b"accept")
        body, content_type = await render_metrics(self._collector, accept.decode("latin-1"))
        return _Page(200, body, content_type)


class _Connection:
    """An HTTP/1.1 connection with limits for requests and responses."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._protocol = h11.Connection(h11.SERVER, max_incomplete_event_size=HEADER_BYTES_MAX)
        self._is_head = False
        self._has_begun = False
        self._input_end = b""
        self._waits = trio.CancelScope()

    def stop_waiting(self) -> None:
        """Makes `next_request` return None immediately."""
        self._waits.cancel()

    async def next_request(self) -> h11.Request | None:
        """Returns the next request without its body; None if the client closed the connection or
        is idle.

        Raises:
            _RefusedError: the request is invalid, too large, or does not arrive in time.
        """
        self._is_head = False
        self._has_begun = bool(self._protocol.trailing_data[0])
        self._waits = trio.CancelScope()
        with self._waits, trio.move_on_after(REQUEST_S if self._has_begun else IDLE_S) as limit:
            try:
                return await self._read_request(limit)
            except h11.RemoteProtocolError as error:
                raise _RefusedError(error.error_status_hint, str(error)) from None
        if self._has_begun and not self._waits.cancelled_caught:
            raise _RefusedError(408, "the request did not arrive in time")
        return None

    async def _read_request(self, limit: trio.CancelScope) -> h11.Request | None:
        """Reads a complete request. Its first byte starts the shorter timeout."""
        protocol = self._protocol
        request = None
        body_bytes = 0
        while True:
            event = protocol.next_event()
            if isinstance(event, h11.Request):
                self._is_head = event.method == b"HEAD"
                if not event.http_version.startswith(b"1."):
                    raise _RefusedError(505, "only HTTP/1.1 is supported")
                request = event
            elif isinstance(event, h11.Data):
                body_bytes += len(event.data)
                if body_bytes > BODY_BYTES_MAX:
                    raise _RefusedError(413, "the body is too big")
            elif isinstance(event, h11.EndOfMessage):
                return request
            elif event is not h11.NEED_DATA:
                return None  # the client closed the connection between two requests
            elif protocol.they_are_waiting_for_100_continue:
                raise _RefusedError(417, "no body is wanted")
            else:
                data = await self._stream.receive_some(_RECEIVE_BYTES)
                if data and not self._has_begun:
                    self._has_begun = True
                    if data[:1] == b"*":
                        raise _RefusedError(400, _NOT_RESP)
                    limit.deadline = trio.current_time() + REQUEST_S
                self._check_whitespace(bytes(data))
                protocol.receive_data(bytes(data))

    def _check_whitespace(self, data: bytes) -> None:
        recent = self._input_end + data.translate(_AS_BLANKS)
        if _TOO_MANY_BLANKS in recent:
            raise _RefusedError(400, "too much whitespace")
        self._input_end = recent[-len(_TOO_MANY_BLANKS) :]

    async def send(self, page: _Page, *, is_last: bool = False) -> bool:
        """Sends a response; returns whether the connection can be used for another request.

        Shielded from cancellation for up to `_SEND_S`, so that a response is sent completely or
        the connection ends.
        """
        headers = [
            ("Date", formatdate(usegmt=True)),
            ("Content-Type", page.content_type),
            ("Content-Length", str(len(page.body))),
            ("Cache-Control", "no-store"),
            ("X-Content-Type-Options", "nosniff"),
            *page.headers,
        ]
        if is_last:
            headers.append(("Connection", "close"))
        protocol = self._protocol
        response = h11.Response(
            status_code=page.status, headers=headers, reason=HTTPStatus(page.status).phrase
        )
        data = protocol.send(response)
        if not self._is_head:
            data += protocol.send(h11.Data(data=page.body))
        data += protocol.send(h11.EndOfMessage())
        with trio.CancelScope(shield=True, deadline=trio.current_time() + _SEND_S) as sending:
            await self._stream.send_all(data)
        if sending.cancelled_caught or protocol.our_state is not h11.DONE:
            return False
        protocol.start_next_cycle()
        return True

    async def refuse(self, page: _Page) -> None:
        """Sends a response and closes the connection, even if the client sends more.

        Input is read for a moment before closing, because closing a socket with unread input
        resets the connection, and the client could lose the response.
        """
        if self._protocol.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return
        await self.send(page, is_last=True)
        if isinstance(self._stream, trio.abc.HalfCloseableStream):
            await self._stream.send_eof()
        unread_bytes = _LINGER_BYTES_MAX
        with trio.move_on_after(_LINGER_S):
            while unread_bytes > 0:
                data = await self._stream.receive_some(_RECEIVE_BYTES)
                if not data:
                    return
                unread_bytes -= len(data)


@attrs.frozen(kw_only=True)
class HttpSources:
    """Functions that return the data of the HTTP endpoint; called for each request.

    Attributes:
        server: statistics of the server.
        storage: statistics of the storage engine.
        health: reasons why the node is not healthy, one sentence each; empty if it is healthy.
        ports: port numbers by use, for example `{"client": 7401, "http": 7402}`.
        cluster: the cluster state; None without a cluster.
        readiness: reasons why the node should not get clients yet.
        activity: throughput and latency of the last minutes.
        slow_commands: the newest entries of the slow log, without keys or values.
    """

    server: Callable[[], ServerStatistics]
    storage: Callable[[], StorageStatistics]
    health: Callable[[], Sequence[str]]
    ports: Callable[[], Mapping[str, int]]
    cluster: Callable[[], ClusterReport | None] = lambda: None
    readiness: Callable[[], Sequence[str]] = tuple
    activity: Callable[[], JsonObject] = dict
    slow_commands: Callable[[], Sequence[JsonObject]] = tuple


async def status_document(sources: HttpSources) -> dict[str, JsonValue]:
    """Returns the state of the node as JSON values. Times are in seconds, sizes in bytes.

    `storage` has all fields of `StorageStatistics`. `cluster` is null without a cluster.
    """
    report = sources.cluster()
    cluster = None if report is None else await report.describe()
    await trio.lowlevel.checkpoint()
    server = sources.server()
    reasons = list(sources.health())
    started_at = datetime.fromtimestamp(server.started_at_s, UTC)
    return {
        "version": server.version,
        "redis_version": server.redis_version,
        "node": {
            "run_id": server.run_id,
            "process_id": server.process_id,
            "started_at": started_at.isoformat(timespec="seconds"),
            "uptime_s": round(server.uptime_s, 3),
        },
        "health": {"is_healthy": not reasons, "reasons": reasons},
        "ports": dict(sources.ports()),
        "clients": {
            "connected": server.connected_clients,
            "max": server.clients_max,
            "blocked": server.blocked_clients,
            "accepted": server.connections_accepted,
            "rejected": server.connections_rejected,
        },
        "commands": {
            "processed": server.commands_processed,
            "input_bytes": server.input_bytes,
            "output_bytes": server.output_bytes,
            "consistency_default": server.consistency_default,
        },
        "memory": {
            "resident_bytes": server.resident_bytes,
            "resident_bytes_peak": server.resident_bytes_peak,
            "cache_bytes": server.cache_bytes,
            "cache_bytes_max": server.cache_bytes_max,
        },
        "disk": {"free_bytes": server.disk_free_bytes, "size_bytes": server.disk_size_bytes},
        "keyspace": {
            "databases": [
                {"index": database.index, "keys": database.keys, "expiring": database.expiring}
                for database in server.databases
            ],
            "hits": server.keyspace_hits,
            "misses": server.keyspace_misses,
            "expired": server.keys_expired,
            "changes": server.changes,
        },
        "cluster": cluster,
        "storage": attrs.asdict(sources.storage()),
        "slow_commands": list(sources.slow_commands()),
        "activity": sources.activity(),
    }
