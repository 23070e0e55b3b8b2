"""MIGRATE: sends keys to another server with RESTORE, then deletes them here.

Redis serves no client while it waits for the target. Here other clients are served, so they may
change a key that is on its way. A key is therefore deleted only if the target has acknowledged it
and its version is still the one that was sent. Otherwise it stays, and the reply is an error.

An older value must not reach the target after a newer one whose key was deleted here. So two calls
never send the same key at once, unless both only copy it. After a timeout, the target may still be
decoding a payload. No key is queued behind a payload of 64 KB or more, and Meridian's RESTORE
drops an unfinished one if the retry finishes first.
"""

import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meridian_resp.commands.arguments import integer_argument, shown
from meridian_resp.commands.declarations import integer, word
from meridian_resp.commands.long_work import compute
from meridian_resp.commands.reading import read
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.watches import key_version
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.protocol.replies import OK, Reply, bulks, error, simple
from meridian_resp.session.context import MigratingKeys
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import CREDENTIALS, Later, Outcome, migrate_options
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.transfer.commands import COMPLEXITY, encoding_work
from meridian_resp.transfer.payloads import write_payload

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import Collection
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.session.context import Context

_DEFAULT_TIMEOUT_MS: Final = 1000
_SEND_BYTES: Final = 64 << 10
_LINE_BYTES_MAX: Final = 4096
#: Keys that are sent before their replies are read, and keys that are encoded in one slice.
_BATCH_KEYS: Final = 100
#: A payload of at least this size is the last one of its batch.
_LARGE_PAYLOAD_BYTES: Final = 64 << 10
_FLAGS: Final = ("RW", "access", "delete")
_AUTHENTICATION: Final = Argument(
    "authentication", "oneof", optional=True,
    arguments=(
        Argument("password", token="AUTH", optional=True, since="4.0.7"),
        Argument(
            "username_password", "block", "AUTH2", optional=True, since="6.0.0",
            arguments=(Argument("username"), Argument("password")),
        ),
    ),
)  # fmt: skip


@attrs.frozen
class _Copy:
    """A key as it is sent. `expire_at_ms` is 0 if it never expires."""

    key: bytes
    payload: bytes
    expire_at_ms: int
    version: int


def _single_key(arguments: list[bytes]) -> list[int]:
    has_list = any(name == b"KEYS" for name, _ in migrate_options(arguments))
    return [] if has_list or len(arguments) < 4 else [3]


def _listed_keys(arguments: list[bytes]) -> list[int]:
    first = dict(migrate_options(arguments)).get(b"KEYS", len(arguments))
    return [] if any(arguments[3:4]) else list(range(first, len(arguments)))


@command(
    "MIGRATE", arity=-6, flags=Flag.WRITE | Flag.MOVABLEKEYS | Flag.LONG,
    group=Group.GENERIC, since="2.6.0",
    summary="Moves keys to another server. A key that is changed meanwhile also stays here.",
    complexity=COMPLEXITY, categories=["@keyspace", "@dangerous"],
    keys=[
        Keys(_FLAGS, first=3, search=_single_key),
        Keys(
            (*_FLAGS, "incomplete"), last=-1, keyword="KEYS", keyword_from=-2, search=_listed_keys
        ),
    ],
    arguments=[
        Argument("host"), integer("port"),
        Argument("key_or_empty_string", "oneof", arguments=(
            Argument("key", "key", key_spec_index=0), Argument("empty_string", "pure-token", ""),
        )),
        integer("destination-db"), integer("timeout"),
        word("copy", optional=True, since="3.0.0"), word("replace", optional=True, since="3.0.0"),
        _AUTHENTICATION,
        Argument(
            "key", "key", "KEYS", optional=True, multiple=True, key_spec_index=1, since="3.0.6"
        ),
    ],
    history=[
        ("3.0.0", "First version with `COPY` and `REPLACE`."),
        ("3.0.6", "First version with `KEYS`."),
        ("4.0.7", "First version with `AUTH`."),
        ("6.0.0", "First version with `AUTH2`."),
    ],
    tips=["nondeterministic_output"],
)  # fmt: skip
def migrate(context: Context, arguments: list[bytes]) -> Outcome:
    """MIGRATE host port key|"" db timeout [COPY] [REPLACE] [AUTH ...|AUTH2 ...] [KEYS key ...]."""
    migration = _Migration(context, arguments)
    if context.server.is_in_transaction:
        raise CommandError("ERR MIGRATE is not allowed in a transaction or script")
    # Check before encoding, because the other call may delete the key before this one sends it.
    migration.require_unclaimed()
    if not migration.encode():
        return simple("NOKEY")
    return Later(migration.send, conclude=migration.conclude, guard=migration.claim_keys)


class _Migration:
    """One call of MIGRATE. The constructor raises CommandError for invalid arguments."""

    def __init__(self, context: Context, arguments: list[bytes]) -> None:
        self._context = context
        self._database = context.database
        self._arguments = arguments
        self._spec = context.command[0]
        self._keys, self._credentials = arguments[3:4], arguments[:0]
        self._is_copy = self._replaces = False
        for name, at in migrate_options(arguments):
            self._parse_option(name, at)
        timeout_ms = integer_argument(arguments[5])
        self._timeout_s = (timeout_ms if timeout_ms > 0 else _DEFAULT_TIMEOUT_MS) / 1000
        self._index = integer_argument(arguments[4])
        self._copies: list[_Copy] = []
        self._acknowledged: list[_Copy] = []
        #: The first error of the target or the connection.
        self._failure = ""
        self._received = b""
        self._undone_ticks = context.keyspace.numbered.undone_ticks

    def _parse_option(self, name: bytes, at: int) -> None:
        arguments, count = self._arguments, CREDENTIALS.get(name, 0)
        if name == b"COPY":
            self._is_copy = True
        elif name == b"REPLACE":
            self._replaces = True
        elif count and at + count <= len(arguments):
            self._credentials = arguments[at : at + count]
        elif name != b"KEYS":
            raise CommandError(SYNTAX)
        elif arguments[3]:
            raise CommandError(
                "ERR When using MIGRATE KEYS option, the key argument must be set to the empty"
                " string"
            )
        else:
            self._keys = list(dict.fromkeys(arguments[at:]))

    def encode(self) -> bool:
        """Encodes the keys that exist; returns whether there are any. Raises NotInMemory."""
        context, database = self._context, self._database
        found = {key: live for key in self._keys if (live := read(context, key)) is not None}
        values = [database.value_of(key, live) for key, live in found.items()]
        work = len(values) + sum(map(encoding_work, values))
        payloads = compute(context, self._arguments, self._keys, work, _payloads(values))
        self._copies = [
            _Copy(key, payload, database.expire_at_ms(key) or 0, key_version(database, key))
            for key, payload in zip(found, payloads, strict=True)
        ]
        return bool(found)

    def require_unclaimed(self) -> None:
        """Raises CommandError if another call is sending one of the keys."""
        for index, others, is_copy in self._context.migrating:
            if index != self._database.index or (is_copy and self._is_copy):
                continue
            if common := others.intersection(self._keys):
                raise CommandError(
                    "TRYAGAIN No key was sent, because another MIGRATE is sending the key"
                    f" '{shown(min(common)[:128])}'"
                )

    @contextmanager
    def claim_keys(self) -> Iterator[None]:
        """Keeps other calls from sending the keys. Raises CommandError."""
        self.require_unclaimed()  # two calls may have started in the same tick
        migrating, keys = self._context.migrating, frozenset(copy.key for copy in self._copies)
        migrating.append(claim := MigratingKeys(self._database.index, keys, self._is_copy))
        try:
            yield
        finally:
            migrating.remove(claim)

    async def send(self) -> None:
        """Sends the keys, and records which ones the target has acknowledged."""
        if self._context.keyspace.numbered.undone_ticks != self._undone_ticks:
            self._failure = "TRYAGAIN No key was sent, because the last writes were undone"
            return
        host, port = self._arguments[1], parse_int64(self._arguments[2]) or 0
        try:
            if not 0 < port < 1 << 16 or 0 in host:
                raise OSError
            with trio.fail_after(self._timeout_s):
                stream = await trio.open_tcp_stream(host.decode(), port)
        except (OSError, UnicodeError, RuntimeError, trio.TooSlowError) as failure:
            # RuntimeError: a lookup got no thread. Trio keeps the error of each attempt in a
            # reference cycle, which the server would never collect.
            for attempt in getattr(failure.__cause__, "exceptions", ()):
                attempt.__traceback__ = None
            self._failure = "IOERR error or timeout connecting to the client"
            return
        async with stream:
            try:
                # Close with a reset. One call per key would otherwise use up the local ports.
                with suppress(OSError):
                    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                await self._restore(stream)
            except CommandError as failure:
                self._failure = self._failure or failure.text

    async def _restore(self, stream: trio.SocketStream) -> None:
        # No key is sent before SELECT has succeeded, or it would end up in database 0.
        login = [[b"AUTH", *self._credentials]] if self._credentials else []
        for request in (*login, [b"SELECT", b"%d" % self._index]):
            await self._write(stream, bulks(request))
            if not await self._read_ok(stream):
                return
        name = b"RESTORE-ASKING" if self._context.settings.cluster_enabled else b"RESTORE"
        options = [b"REPLACE"] if self._replaces else []
        for copies in _batches(self._copies):
            now_ms = self._context.now_ms
            for copy in copies:
                ttl = max(copy.expire_at_ms - now_ms, 1) if copy.expire_at_ms else 0
                await self._write(
                    stream, bulks([name, copy.key, b"%d" % ttl, copy.payload, *options])
                )
            for copy in copies:
                if await self._read_ok(stream):
                    self._acknowledged.append(copy)

    async def _write(self, stream: trio.SocketStream, data: bytes) -> None:
        try:
            for start in range(0, len(data), _SEND_BYTES):
                with trio.fail_after(self._timeout_s):
                    await stream.send_all(data[start : start + _SEND_BYTES])
        except trio.BrokenResourceError, trio.TooSlowError:
            raise CommandError("IOERR error or timeout writing to target instance") from None

    async def _read_ok(self, stream: trio.SocketStream) -> bool:
        """Reads a reply; returns False for an error. Raises CommandError unless it is OK."""
        with suppress(trio.BrokenResourceError), trio.move_on_after(self._timeout_s):
            while b"\r\n" not in self._received and len(self._received) < _LINE_BYTES_MAX:
                if not (data := await stream.receive_some(_LINE_BYTES_MAX)):
                    break
                self._received += data
        line, end, self._received = self._received.partition(b"\r\n")
        if not end or not (line == b"+OK" or line.startswith(b"-")):
            raise CommandError("IOERR error or timeout reading to target instance")
        if line != b"+OK" and not self._failure:
            self._failure = f"ERR Target instance replied with error: {shown(line[1:])}"
        return line == b"+OK"

    def conclude(self) -> Reply:
        """Deletes the acknowledged keys that are unchanged; returns the reply."""
        context, database, failure = self._context, self._database, self._failure
        context.command = self._spec, self._arguments  # for keyspace notifications
        for copy in () if self._is_copy else self._acknowledged:
            key = copy.key
            if context.keyspace.state.is_paused or not database.may_write(key):
                problem = "cannot be written now"
            elif key_version(database, key) == copy.version:
                context.effects.delete(database, key)
                continue
            elif 0 < copy.expire_at_ms <= context.now_ms and database.is_absent(key):
                continue
            else:
                problem = "was changed meanwhile"
            failure = failure or (
                f"TRYAGAIN The key '{shown(key[:128])}' was copied but not deleted, because it"
                f" {problem}. The target's copy may be outdated"
            )
        return error(failure) if failure else OK


def _batches(copies: list[_Copy]) -> Iterator[list[_Copy]]:
    batch: list[_Copy] = []
    for copy in copies:
        batch.append(copy)
        if len(batch) == _BATCH_KEYS or len(copy.payload) >= _LARGE_PAYLOAD_BYTES:
            yield batch
            batch = []
    yield batch


def _payloads(values: list[bytes | Collection]) -> Steps[list[bytes]]:
    payloads = []
    for value in values:
        payloads.append((yield from write_payload(value)))
        if encoding_work(value) > 1 or not len(payloads) % _BATCH_KEYS:
            yield
    return payloads
