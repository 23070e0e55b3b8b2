"""The file with a node's id and generation."""

import errno
from random import Random

import pytest

from cluster.identity import Generation, NodeId
from cluster.journal.identity_file import (
    Identity,
    decode_identity,
    encode_identity,
    new_identity,
    next_generation,
    read_identity,
    write_identity,
)
from cluster.journal.state_directory import open_state
from storage.codec import checksum
from storage.errors import CorruptionError, FormatVersionError
from tests.harness.crashable_files import MODES, CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import FailWhile, crash_at
from tests.tidy.sources import ROOT

NODE = NodeId("01234567-89ab-4cde-8f01-23456789abcd")
THIRD_LIFE = Identity(NODE, Generation(3, 0x1122334455667788))


def test_round_trip() -> None:
    for identity in (THIRD_LIFE, Identity(NODE, Generation((1 << 63) - 1, (1 << 64) - 1))):
        assert decode_identity(encode_identity(identity)) == identity


def test_the_documented_file() -> None:
    document = ROOT / "docs" / "formats" / "cluster-journal.md"
    assert f"```text\n{encode_identity(THIRD_LIFE).decode()}```" in document.read_text(
        encoding="utf-8"
    )


def test_every_byte_is_checked() -> None:
    """A flipped bit or a truncation anywhere is detected."""
    data = encode_identity(THIRD_LIFE)
    for position in range(len(data)):
        damaged = bytearray(data)
        damaged[position] ^= 1
        for wrong in (bytes(damaged), data[:position]):
            with pytest.raises(CorruptionError, match="cluster/node is damaged"):
                decode_identity(wrong)


@pytest.mark.parametrize(
    ("given", "error"),
    [
        (b"meridian-node 2\nanything\n", FormatVersionError),
        (b"", CorruptionError),
        (b"meridian-node 1\nid none\n", CorruptionError),
        (b"meridian-node 1\xff\n", CorruptionError),
    ],
)
def test_a_newer_format_differs_from_damage(given: bytes, error: type[Exception]) -> None:
    with pytest.raises(error):
        decode_identity(given + b"crc32c %08x\n" % checksum(given))


def test_a_restart_keeps_the_id_and_counts() -> None:
    files, rng = CrashableFileSystem(), Random(1)
    first = open_state(files, rng).identity
    second = open_state(files, rng).identity
    assert first.generation.number == 1
    assert second.node == first.node
    assert second.generation.number == 2 and second.generation.nonce != first.generation.nonce
    assert read_identity(files) == second


def test_clones_differ_by_their_nonces() -> None:
    files = CrashableFileSystem()
    open_state(files, Random(1))
    copies = [files.crash_clone(Random(1), "kept") for _ in range(2)]
    one, other = (open_state(copy, Random(seed)).identity for seed, copy in enumerate(copies))
    assert (one.node, one.generation.number) == (other.node, other.generation.number)
    assert one.generation.nonce != other.generation.nonce


def test_a_failed_write_does_not_advance_the_generation() -> None:
    files, rng = CrashableFileSystem(), Random(1)
    open_state(files, rng)
    files.on_call = fault = FailWhile(errno.EIO, lambda operation, name: operation == "sync")
    with pytest.raises(OSError, match="Input/output"):
        open_state(files, rng)
    fault.active = False
    assert open_state(files, rng).identity.generation.number == 2


def test_no_generation_is_used_twice() -> None:
    for number in range(1, 40):
        files, rng = CrashableFileSystem(), Random(number)
        used: list[Identity] = []
        files.on_call = crash_at(number)
        try:
            for _ in range(5):
                used.append(open_state(files, rng).identity)
        except SimulatedCrash:
            files.on_call = None
        for mode in MODES:
            found = open_state(
                files.crash_clone(Random(number), mode), Random(number + 1)
            ).identity
            boots = [
                identity.generation.number for identity in used if identity.node == found.node
            ]
            assert found.generation.number > max(boots, default=0)
            assert boots or not used, f"call {number}, {mode}: the id was forgotten"


def test_the_identity_is_not_replaced_by_a_file_that_is_not_durable() -> None:
    """The kernel may write the directory before the content of the file."""
    files, former = CrashableFileSystem(), new_identity(Random(1))
    write_identity(files, former)
    files.on_call = FailWhile(errno.EIO, lambda operation, _: operation == "sync")
    with pytest.raises(OSError):
        write_identity(files, next_generation(former, Random(2)))
    files.sync_dir()
    assert read_identity(files.crash_clone(Random(1), "dropped")) == former
