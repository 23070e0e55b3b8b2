"""The file `cluster/node` in the data directory, with the node's id and generation.

Each start makes the next generation durable before it sends a message, so claims about an earlier
process never apply to this one. The file is text with a version and a checksum, and is replaced by
renaming. See docs/formats/cluster-journal.md.
"""

import re
from random import Random

from attrs import frozen

from cluster.identity import Generation, NodeId, first_generation, new_id
from storage.codec import checksum
from storage.errors import CorruptionError, FormatVersionError
from storage.files import FileSystem

FORMAT = 1
FILE_NAME = "node"
TEMPORARY_NAME = FILE_NAME + ".tmp"
DISPLAY_NAME = "cluster/" + FILE_NAME

_TEXT = re.compile(
    r"meridian-node (?P<format>[0-9]{1,9})\n"
    r"id (?P<id>[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\n"
    r"generation (?P<generation>[1-9][0-9]{0,18})\n"
    r"nonce (?P<nonce>[0-9a-f]{16})\n"
)
_FORMAT_LINE = re.compile(rb"meridian-node ([0-9]{1,9})\n")


@frozen
class Identity:
    """A node id and its current generation."""

    node: NodeId
    generation: Generation


def encode_identity(identity: Identity) -> bytes:
    generation = identity.generation
    text = (
        f"meridian-node {FORMAT}\nid {identity.node}\n"
        f"generation {generation.number}\nnonce {generation.nonce:016x}\n"
    ).encode("ascii")
    return text + b"crc32c %08x\n" % checksum(text)


def decode_identity(data: bytes) -> Identity:
    """Parses the file.

    Raises:
        CorruptionError: the file is damaged.
        FormatVersionError: it was written by a newer version.
    """
    text, separator, crc = data.rpartition(b"crc32c ")
    if not separator or crc != b"%08x\n" % checksum(text):
        raise CorruptionError(DISPLAY_NAME, None, "the checksum does not match")
    version = _FORMAT_LINE.match(text)
    if version is not None and int(version[1]) != FORMAT:
        raise FormatVersionError(DISPLAY_NAME, int(version[1]), FORMAT)
    found = _TEXT.fullmatch(text.decode("ascii", "replace"))
    if found is None:
        raise CorruptionError(DISPLAY_NAME, None, "it does not name a node and its start")
    generation = Generation(int(found["generation"]), int(found["nonce"], 16))
    return Identity(NodeId(found["id"]), generation)


def read_identity(files: FileSystem) -> Identity | None:
    """Returns the identity of the last start; None in a new directory.

    Raises:
        CorruptionError, FormatVersionError, OSError: the file cannot be read.
    """
    return decode_identity(files.read(FILE_NAME)) if files.exists(FILE_NAME) else None


def new_identity(rng: Random) -> Identity:
    """Returns a new id with its first generation. Call `write_identity` before using it."""
    return Identity(NodeId(new_id(rng)), first_generation(rng))


def next_generation(former: Identity, rng: Random) -> Identity:
    """Returns the identity for the next start. Call `write_identity` before using it."""
    return Identity(former.node, former.generation.next(rng))


def write_identity(files: FileSystem, identity: Identity) -> None:
    """Makes an identity durable.

    Raises:
        OSError: the file has either the old or the new identity. The new one must not be used.
    """
    file = files.create(TEMPORARY_NAME)
    try:
        file.append(encode_identity(identity))
        file.sync()
    finally:
        file.close()
    files.rename(TEMPORARY_NAME, FILE_NAME)
    files.sync_dir()
