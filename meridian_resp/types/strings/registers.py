"""The registers of a HyperLogLog, in the string format of Redis, so GET and SET can copy it.

    string := "HYLL" | encoding u8 | 3 zero bytes | cached count u64 LE | registers
    dense  (0): 16384 registers of 6 bits, lowest bits first
    sparse (1): runs. 00xxxxxx and 01xxxxxx xxxxxxxx: x + 1 zeros; 1vvvvvxx: x + 1 times v + 1

The highest bit of the cached count marks it as invalid. Decoded registers take one byte each.
"""

from __future__ import annotations

import binascii
import math
import re
import string
import struct
from collections.abc import Iterable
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
    if len(registers) != REGISTERS:
        raise CommandError(CORRUPTED)
    return registers


def encode(registers: bytearray, *, must_be_dense: bool) -> bytes:
    sparse = None if must_be_dense else _encode_sparse(registers)
    if sparse is not None:
        return sparse
    return _DENSE + _NO_COUNT + binascii.a2b_base64(registers[::-1].translate(_TO_BASE64))[::-1]


def add(registers: bytearray, elements: list[bytes]) -> bool:
    """Adds elements to the registers; returns whether a register has changed."""
    has_changed = False
    for element in elements:
        rest, index = divmod(_murmur_hash(element), REGISTERS)
        rank = (rest & -rest).bit_length() or _RANK_BITS + 1
        if rank > registers[index]:
            registers[index] = rank
            has_changed = True
    return has_changed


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


def _encode_sparse(registers: bytearray) -> bytes | None:
    """Returns None if the registers need the dense encoding."""
    value = bytearray(_SPARSE + _NO_COUNT)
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
    return bytes(value) if len(value) <= SPARSE_BYTES_MAX else None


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
