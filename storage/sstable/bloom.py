"""Bloom filters, built and probed mostly by Python's C code.

A filter has M bytes. The hash of a key selects one of the eight bits ("planes") of a byte, a start
and a step, and sets that bit in `hashes` bytes: start, start + step, start + 2 * step, ... modulo
M. This is double hashing, adapted to operations that Python does in C:

* Building a filter uses one byte per bit, in eight planes. Adding a key is one extended slice
  assignment for any number of hashes. In the end, the planes are packed with a few shifts of very
  long integers. This takes 0.5 to 0.65 us per key; a loop over the bits takes 1.8 us (2026-11).
* A lookup is one extended slice of the packed bytes and a mask (0.7 us for 6 or 11 hashes).

The hashes are crc32 (zlib) and crc32c of the key: different polynomials, 64 bits together, both
computed in C. A client that constructs colliding keys only makes its own lookups read an
unnecessary block.

The rate of false positives is (1 - e^(-k/b))^k for b bits per key and k hashes: 0.84 % for b = 10,
0.12 % for b = 14, 0.008 % for b = 20. Tests measure it. Steps are limited, so that the bytes of
one lookup are near each other. The limit grows with the bits per key, because keys with the same
plane and step share bits if their starts differ by a multiple of the step.

Rejected alternatives: cache-line-blocked filters (0.02 % instead of 0.008 % with 20 bits, not
faster in Python), blake2b (three times as slow as both checksums), one big integer as a bit set
(quadratic).

These bytes are on disk; see docs/formats/sstable.md.
"""

import struct
from array import array
from binascii import crc32
from collections.abc import Callable, Generator, Sequence

from storage.codec import checksum as crc32c
from storage.errors import CorruptionError, FormatVersionError

FORMAT = 1
HASHES_MAX = 32

_HEADER = struct.Struct(">BBI")  # format, hashes, steps; M bytes follow
HEADER_BYTES = _HEADER.size
FILTER_BYTES_MIN = 8192
_STEP_BITS_MAX = 14
_SLICE_KEYS = 512
_SLICE_BYTES = 16384
_HASHES_PER_BIT = (
    0.62  # less than the optimum of ln 2: fewer bytes to read for nearly the same rate
)


def hashes_for(bits_per_key: int) -> int:
    """Returns the number of bits that a key sets in a filter with this many bits per key."""
    return max(1, min(HASHES_MAX, round(bits_per_key * _HASHES_PER_BIT)))


class FilterBuilder:
    """Collects the hashes of keys (8 bytes each) until the size of the filter is known."""

    def __init__(self, bits_per_key: int) -> None:
        assert bits_per_key > 0, bits_per_key
        self._bits_per_key = bits_per_key
        self._first = array("I")
        self._second = array("I")
        assert self._first.itemsize == 4

    def add_keys(self, keys: Sequence[bytes]) -> None:
        """Adds keys. Duplicates are harmless, but count for the size of the filter."""
        self._first.extend(map(crc32, keys))
        self._second.extend(map(crc32c, keys))

    def finish(self) -> bytes:
        """Returns the filter's bytes, including the header."""
        slices = self.finish_slices()
        while True:
            try:
                next(slices)
            except StopIteration as end:
                data: bytes = end.value
                return data

    def finish_slices(self) -> Generator[int, None, bytes]:
        """Does the same as `finish` in slices of a few milliseconds; yields zeros."""
        bits, hashes = self._bits_per_key, hashes_for(self._bits_per_key)
        size = max(FILTER_BYTES_MIN, (len(self._first) * bits + 7) // 8)
        steps = min(size, 1 << min(bits, _STEP_BITS_MAX))
        planes = _Planes(size, steps, hashes)
        for _ in range(8):
            planes.grow()
            yield 0
        for start in range(0, len(self._first), _SLICE_KEYS):
            end = start + _SLICE_KEYS
            planes.fill(self._first[start:end], self._second[start:end])
            yield 0
        parts = [_HEADER.pack(FORMAT, hashes, steps)]
        for start in range(0, size, _SLICE_BYTES):
            parts.append(planes.pack(start, min(start + _SLICE_BYTES, size)))
            yield 0
        return b"".join(parts)


def build_filter(keys: Sequence[bytes], bits_per_key: int) -> bytes:
    """Returns the bytes of a filter with all `keys`."""
    builder = FilterBuilder(bits_per_key)
    builder.add_keys(keys)
    return builder.finish()


def open_filter(data: bytes) -> Callable[[bytes], bool]:
    """Returns a function that tells whether a key may be in the filter (about 0.7 us).

    Raises:
        CorruptionError: the filter is too short, or its parameters are invalid.
        FormatVersionError: the format is unknown to this build.
    """
    if len(data) < HEADER_BYTES:
        raise CorruptionError("", None, "the Bloom filter is shorter than its header")
    version, hashes, steps = _HEADER.unpack_from(data)
    if version != FORMAT:
        raise FormatVersionError("bloom filter", version, FORMAT)
    size = len(data) - HEADER_BYTES
    if not (0 < hashes <= HASHES_MAX and 0 < steps <= size):
        raise CorruptionError("", None, f"a Bloom filter with {hashes} hashes and {steps} steps")
    masks = [int.from_bytes(bytes((1 << plane,)) * hashes, "little") for plane in range(8)]
    integer = int.from_bytes
    content = data[HEADER_BYTES:]

    def may_contain(key: bytes) -> bool:
        second = crc32c(key)
        start = crc32(key) * size >> 32
        step = ((second >> 3) * steps >> 29) + 1
        mask = masks[second & 7]
        end = start + step * hashes
        if end - step < size:
            return integer(content[start:end:step], "little") & mask == mask
        positions = range(start, end, step)
        plane = 1 << (second & 7)
        return all(content[position % size] & plane for position in positions)

    return may_contain


class _Planes:
    """A filter under construction: eight planes with one byte per bit."""

    def __init__(self, size: int, steps: int, hashes: int) -> None:
        self._size = size
        self._steps = steps
        self._hashes = hashes
        # The positions of a key may lie beyond the end of the filter. The planes are long enough
        # for these positions, and `pack` wraps them around.
        self._turns = -(-(size + steps * hashes) // size)
        self._planes: list[bytearray] = []

    def grow(self) -> None:
        """Creates the next plane. Zeroing all eight at once would take milliseconds."""
        self._planes.append(bytearray(self._turns * self._size))

    def fill(self, firsts: array[int], seconds: array[int]) -> None:
        """Sets the bits of these hashes."""
        planes, size, steps, hashes = self._planes, self._size, self._steps, self._hashes
        # A bytearray, because an extended slice assignment would convert bytes each time.
        ones = bytearray(b"\x01") * hashes
        for first, second in zip(firsts, seconds, strict=True):
            start = first * size >> 32
            step = ((second >> 3) * steps >> 29) + 1
            planes[second & 7][start : start + step * hashes : step] = ones

    def pack(self, start: int, end: int) -> bytes:
        """Packs the bytes from `start` to `end`, including bits that wrap around."""
        packed = 0
        for number, plane in enumerate(self._planes):
            folded = 0
            for offset in range(0, self._turns * self._size, self._size):
                folded |= int.from_bytes(plane[start + offset : end + offset], "little")
            packed |= folded << number
        return packed.to_bytes(end - start, "little")
