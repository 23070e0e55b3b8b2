"""Messages between the serving process and a worker, over the worker's stdin and stdout.

    greeting := "meridian " build newline                   (worker, once)
    message  := length u32 | kind u8 | body                 (length of kind and body)
    kind     := 1 job | 2 result | 3 corruption | 4 system error | 5 failure | 128 leaving

The bit `leaving` in a result or error announces that the worker exits after this message, to free
its memory.
"""

import enum
import struct
import zlib
from pathlib import Path

from storage.codec import decode_blob, decode_varint, encode_blob, encode_varint
from storage.errors import CorruptionError, StorageError, WorkerError

LEAVING = 0x80
MESSAGE_BYTES_MAX = 64 << 20

_HEAD = struct.Struct(">IB")
HEAD_BYTES = _HEAD.size  # 5


class Kind(enum.IntEnum):
    JOB = 1
    RESULT = 2
    CORRUPTION = 3
    SYSTEM_ERROR = 4
    FAILURE = 5


def read_greeting() -> bytes:
    """Returns the greeting of the installed build, with a checksum of this package's sources.

    Another release can be installed while a server runs. Its workers could misread jobs, or write
    tables that the server cannot read. The greeting has the same length in all builds.
    """
    build = 0
    for source in sorted(Path(__file__).parents[1].rglob("[!.]*.py")):
        build = zlib.crc32(source.read_bytes(), build)
    return b"meridian %08x\n" % build


def encode_message(kind: Kind, body: bytes, *, leaving: bool = False) -> bytes:
    return _HEAD.pack(len(body) + 1, kind | (LEAVING if leaving else 0)) + body


def decode_head(head: bytes) -> tuple[int, Kind, bool]:
    """Returns (length of the body, kind, leaving) from the first five bytes of a message.

    Raises:
        CorruptionError: the length or the kind is invalid.
    """
    length, kind = _HEAD.unpack(head)
    if not 1 <= length <= MESSAGE_BYTES_MAX or kind & ~LEAVING not in set(Kind):
        raise CorruptionError(
            "", None, f"a worker sent a message of {length} bytes and kind {kind}"
        )
    return length - 1, Kind(kind & ~LEAVING), bool(kind & LEAVING)


def encode_error(error: BaseException, text: str) -> tuple[Kind, bytes]:
    """Returns (kind, body) for an exception; `text` describes a failure of another kind."""
    if isinstance(error, CorruptionError):
        offset = 0 if error.offset is None else error.offset + 1
        parts = encode_blob(error.name.encode()), encode_varint(offset)
        return Kind.CORRUPTION, b"".join(parts) + encode_blob(error.detail.encode())
    if isinstance(error, OSError) and error.errno is not None:
        text = error.strerror or str(error)
        return Kind.SYSTEM_ERROR, encode_varint(error.errno) + encode_blob(text.encode())
    return Kind.FAILURE, encode_blob(text.encode())


def decode_error(kind: Kind, body: bytes, job: str) -> StorageError | OSError:
    """Returns the exception that a worker reported; `job` is the name of its job."""
    if kind is Kind.CORRUPTION:
        name, offset = decode_blob(body)
        place, offset = decode_varint(body, offset)
        detail, _ = decode_blob(body, offset)
        return CorruptionError(name.decode(), place - 1 if place else None, detail.decode())
    if kind is Kind.SYSTEM_ERROR:
        number, offset = decode_varint(body)
        return OSError(number, decode_blob(body, offset)[0].decode())
    assert kind is Kind.FAILURE, kind
    return WorkerError(job, decode_blob(body)[0].decode())
