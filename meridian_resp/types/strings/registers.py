"""The registers of a HyperLogLog, in the string format of Redis, so GET and SET can copy it.

    string := "HYLL" | encoding u8 | 3 zero bytes | cached count u64 LE | registers
    dense  (0): 16384 registers of 6 bits, lowest bits first
    sparse (1): runs. 00xxxxxx and 01xxxxxx xxxxxxxx: x + 1 zeros; 1vvvvvxx: x + 1 times v + 1

The highest bit of the cached count marks it as invalid. Decoded registers take one byte each.
"""

import binascii
import math
import re
import string
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from meridian_resp.errors import CommandError

INDEX_BITS: Final = 14
REGISTERS: Final = 1 << INDEX_BITS
#: Longer sparse strings become dense. This is the default of Redis' `hll-sparse-max-bytes`.
SPARSE_BYTES_MAX: Final = 3000
NOT_HYPERLOGLOG: Final = "WRONGTYPE Key is not a valid HyperLogLog string value."
CORRUPTED: Final = "INVALIDOBJ Corrupted HLL object detected"

_DENSE, _SPARSE = b"HYLL\0", b"HYLL\1"
_NO_COUNT: Final = bytes(10) + b"\x80"
EMPTY: Final = _SPARSE + _NO_COUNT + b"\x7f\xff"
_HEADER_BYTES: Final = 16
_DENSE_BYTES: Final = _HEADER_BYTES + REGISTERS * 6 // 8
_RANK_BITS: Final = 64 - INDEX_BITS
_SPARSE_RANK_MAX: Final = 32
_BASE64: Final = (string.ascii_uppercase + string.ascii_lowercase + string.digits + "+/").encode()
_FROM_BASE64: Final = bytes.maketrans(_BASE64, bytes(range(64)))
_TO_BASE64: Final = bytes.maketrans(bytes(range(64)), _BASE64)
#: The registers of each sparse code of one byte.
_SHORT_RUNS: Final = {
    **{code: bytes(code + 1) for code in range(0x40)},
    **{0x80 | code: bytes([code // 4 + 1]) * (code % 4 + 1) for code in range(0x80)},
}
_RUN_LENGTHS: Final = bytes(len(_SHORT_RUNS.get(code, b"")) for code in range(256))
#: The two highest bits of each byte; 1 begins a long code.
_CODE_KINDS: Final = bytes(code >> 6 for code in range(256))
#: For more elements, it can be faster to decode and encode all registers.
_PATCHES_MAX: Final = 4
_LONG_CODE: Final = re.compile(rb"([\x40-\x7f].?)", re.DOTALL)
_RUNS: Final = re.compile(rb"(\0+|(.)\2{0,3})", re.DOTALL)
_HIGH_BITS: Final = int.from_bytes(b"\x80" * REGISTERS)
_MASK: Final = (1 << 64) - 1
_MULTIPLIER: Final = 0xC6A4A7935BD1E995
_SEED: Final = 0xADC83B19


def is_dense(value: bytes) -> bool:
    """Returns whether a HyperLogLog is dense. Raises CommandError for any other string."""
    if value.startswith(_DENSE) and len(value) == _DENSE_BYTES:
        return True
    if value.startswith(_SPARSE) and len(value) >= _HEADER_BYTES:
        return False
    raise CommandError(NOT_HYPERLOGLOG)


def decode(value: bytes) -> bytearray:
    """Returns the registers. Raises CommandError if the string is invalid."""
    body = value[_HEADER_BYTES:]
    if is_dense(value):
        # Base64 is a fast way to split bytes into groups of six bits. It takes the highest bits
        # first, so the input and the result are reversed.
        digits = binascii.b2a_base64(body[::-1], newline=False)
        return bytearray(digits.translate(_FROM_BASE64)[::-1])
    registers = _decode_runs(body)
    if len(registers) != REGISTERS:
        raise CommandError(CORRUPTED)
    return registers


def encode(registers: bytearray, *, must_be_dense: bool) -> bytes:
    runs = None if must_be_dense else _encode_runs(registers)
    if runs is not None and _HEADER_BYTES + len(runs) <= SPARSE_BYTES_MAX:
        return _SPARSE + _NO_COUNT + runs
    return _DENSE + _NO_COUNT + binascii.a2b_base64(registers[::-1].translate(_TO_BASE64))[::-1]


def add(value: bytes, elements: list[bytes]) -> bytes:
    """Returns a HyperLogLog with more elements; the same object if no register changes.

    Raises CommandError if the string is invalid.
    """
    if 0 < len(elements) <= _PATCHES_MAX:
        for index, rank in map(_locate, elements):
            value = (_patch_dense if is_dense(value) else _patch_sparse)(value, index, rank)
        return value
    return _rebuild(value, map(_locate, elements))


def union(sources: Iterable[bytearray]) -> bytearray:
    """Returns the maximum of each register.

    It compares all registers at once, as the bytes of an integer, which is 25 times as fast as a
    loop. A register has six bits, so the subtraction never borrows from the next byte.
    """
    maximum = 0
    for other in map(int.from_bytes, sources):
        is_kept = ((maximum | _HIGH_BITS) - other) & _HIGH_BITS
        kept_bits = is_kept - (is_kept >> 7)
        maximum = other ^ ((maximum ^ other) & kept_bits)
    return bytearray(maximum.to_bytes(REGISTERS))


def estimate(registers: bytearray) -> int:
    """Estimates the number of distinct elements.

    See Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017), algorithm 6.
    """
    counts = dict.fromkeys(range(_RANK_BITS + 2), 0)
    counts.update({rank: registers.count(rank) for rank in counts if rank in registers})
    if counts[0] == REGISTERS:
        return 0
    total = REGISTERS * _tau(1 - counts[_RANK_BITS + 1] / REGISTERS)
    for rank in range(_RANK_BITS, 0, -1):
        total = (total + counts[rank]) / 2
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    count = REGISTERS**2 / (2 * math.log(2)) / total if total else math.inf
    return int(min(count + 0.5, 2**63 - 1))


def _locate(element: bytes) -> tuple[int, int]:
    """Returns the index of an element's register, and its rank."""
    rest, index = divmod(_murmur_hash(element), REGISTERS)
    return index, (rest & -rest).bit_length() or _RANK_BITS + 1


def _rebuild(value: bytes, ranks: Iterable[tuple[int, int]]) -> bytes:
    registers, has_changed = decode(value), False
    for index, rank in ranks:
        if rank > registers[index]:
            registers[index], has_changed = rank, True
    return encode(registers, must_be_dense=is_dense(value)) if has_changed else value


def _patch_dense(value: bytes, index: int, rank: int) -> bytes:
    """Raises one register. Three bytes contain four whole registers."""
    at, shift = _HEADER_BYTES + index // 4 * 3, index % 4 * 6
    word = int.from_bytes(value[at : at + 3], "little")
    increase = rank - (word >> shift & 0x3F)
    if increase <= 0:
        return value
    patch = (word + (increase << shift)).to_bytes(3, "little")
    return b"".join((_DENSE, _NO_COUNT, value[_HEADER_BYTES:at], patch, value[at + 3 :]))


def _patch_sparse(value: bytes, index: int, rank: int) -> bytes:
    """Raises one register, and encodes only its run and the two adjacent ones again."""
    if len(value) > SPARSE_BYTES_MAX:
        return _rebuild(value, [(index, rank)])
    body = value[_HEADER_BYTES:]
    starts = _find_starts(body)
    first = bisect_right(starts, max(index - 1, 0)) - 1
    end = bisect_right(starts, starts[bisect_left(starts, min(index + 2, REGISTERS))]) - 1
    registers, at = _decode_runs(body[first:end]), index - starts[first]
    if rank <= registers[at]:
        return value
    registers[at] = rank
    runs = _encode_runs(registers)
    if runs is None or len(value) + len(runs) - (end - first) > SPARSE_BYTES_MAX:
        return _rebuild(value, [(index, rank)])
    return b"".join((_SPARSE, _NO_COUNT, body[:first], runs, body[end:]))


def _find_starts(body: bytes) -> list[int]:
    """Returns the number of registers before each byte of the runs, and before their end.

    The registers of a long code count for its first byte. Raises CommandError for invalid runs.
    """
    lengths = list(body.translate(_RUN_LENGTHS))
    kinds = body.translate(_CODE_KINDS)
    at = kinds.find(1)
    while 0 <= at < len(body) - 1:
        lengths[at], lengths[at + 1] = (body[at] - 0x40 << 8 | body[at + 1]) + 1, 0
        at = kinds.find(1, at + 2)
    starts = list(accumulate(lengths, initial=0))
    if at >= 0 or starts[-1] != REGISTERS:
        raise CommandError(CORRUPTED)
    return starts


def _decode_runs(body: bytes) -> bytearray:
    if len(body) > 2 * REGISTERS:
        raise CommandError(CORRUPTED)
    registers = bytearray()
    for at, codes in enumerate(_LONG_CODE.split(body)):
        if at % 2 == 0:
            registers += b"".join(map(_SHORT_RUNS.__getitem__, codes))
        elif len(codes) == 2 and len(registers) < REGISTERS:
            registers += bytes(int.from_bytes(codes) - 0x4000 + 1)
        else:
            raise CommandError(CORRUPTED)
    return registers


def _encode_runs(registers: bytearray) -> bytes | None:
    """Returns None if a rank needs the dense encoding."""
    value = bytearray()
    for run, _ in _RUNS.findall(registers):
        rank, more = run[0], len(run) - 1
        if rank > _SPARSE_RANK_MAX:
            return None
        if rank:
            value.append(0x80 | (rank - 1) << 2 | more)
        elif more < 64:
            value.append(more)
        else:
            value += (0x4000 | more).to_bytes(2)
    return bytes(value)


def _sigma(share: float) -> float:
    total, weight = share, 1.0
    while share:
        share *= share
        total += share * weight
        weight *= 2
    return total


def _tau(share: float) -> float:
    if share in (0, 1):
        return 0.0
    terms = [math.pow(1 - math.pow(share, 0.5**k), 2) * 0.5**k for k in range(1, 54)]
    return (1 - share - sum(terms)) / 3


def _murmur_hash(data: bytes) -> int:
    """Appleby's MurmurHash64A with the seed that Redis uses."""
    state = (_SEED ^ len(data) * _MULTIPLIER) & _MASK
    whole = len(data) & ~7
    for (word,) in struct.iter_unpack("<Q", data[:whole]):
        mixed = word * _MULTIPLIER & _MASK
        state = (state ^ (mixed ^ mixed >> 47) * _MULTIPLIER) * _MULTIPLIER & _MASK
    if whole < len(data):
        state = (state ^ int.from_bytes(data[whole:], "little")) * _MULTIPLIER & _MASK
    state = (state ^ state >> 47) * _MULTIPLIER & _MASK
    return state ^ state >> 47
