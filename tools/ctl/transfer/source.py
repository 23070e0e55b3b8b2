"""The Redis server that an import reads from."""

import os
import tempfile
from collections.abc import Iterator
from typing import BinaryIO, Final
from urllib.parse import unquote_to_bytes, urlsplit

from meridian_resp.transfer.psync import LinkError, Location, Source
from tools.connection import Address, Connection, ConnectionLost, ErrorReply, reason
from tools.ctl.output import Failure, Line, size
from tools.ctl.transfer.server import Ticker

PASSWORD_VARIABLE: Final = "REDISCLI_AUTH"


def parse_url(text: str) -> Location:
    """Parses `redis://[user:password@]host[:port]`. Raises Failure, without the password."""
    usage = Failure(
        "the address of Redis must be redis://[user:password@]host[:port], without TLS", 2
    )
    try:
        url = urlsplit(text)
        port = url.port or 6379
    except ValueError:
        raise usage from None
    if url.scheme != "redis" or not url.hostname or url.path.strip("/") or url.query:
        raise usage
    user, password = url.username or "", url.password
    if password is None and user and PASSWORD_VARIABLE not in os.environ:
        user, password = "", user  # as in redis-cli
    secret = unquote_to_bytes(password or "") or os.environb.get(PASSWORD_VARIABLE.encode(), b"")
    credentials = (unquote_to_bytes(user), secret) if user else (secret,) if secret else ()
    return Location(url.hostname, port, credentials)


def connect_source(location: Location) -> Source:
    """Raises Failure."""
    try:
        return Source(location, "Redis")
    except LinkError as error:
        raise Failure(str(error)) from None


def download(source: Source, file: BinaryIO, ticker: Ticker) -> Iterator[Line]:
    """Asks for a snapshot, and writes it to a temporary file. Raises LinkError or Failure."""
    source.request()
    try:
        # After a failed write to the buffer of `file`, closing it would raise a second error.
        with open(file.fileno(), "wb", closefd=False) as writer:
            for piece in source.snapshot():
                writer.write(piece)
                if ticker.is_due():
                    data = {"event": "progress", "phase": "download"}
                    text = f"receiving the snapshot: {size(writer.tell())}"
                    yield Line(text, {**data, "bytes": writer.tell()}, is_progress=True)
    except OSError as error:
        raise Failure(
            f"cannot store the snapshot in {tempfile.gettempdir()}: {reason(error)}. Make room,"
            " or set TMPDIR to another directory"
        ) from error


def latest_offset(source: Source) -> int:
    """Asks, on another connection, for the offset after the latest write. Raises LinkError."""
    location = source.location
    try:
        with Connection(Address(location.host, location.port)) as connection:
            if location.credentials:
                connection.call("AUTH", *location.credentials)
            fields = connection.info("replication")
    except ErrorReply as error:
        raise LinkError(f"{source.name} refused INFO: {error}") from None
    except ConnectionLost as error:
        raise LinkError(str(error)) from None
    offset = fields.get("master_repl_offset", "")
    if fields.get("master_replid", source.history) != source.history or not offset.isdigit():
        raise LinkError(f"{source.name} has restarted or changed its role")
    if fields.get("master_link_status", "up") != "up":
        raise LinkError(f"{source.name} is a replica that has lost its master")
    return int(offset)
