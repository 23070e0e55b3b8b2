"""Changes of single registers, compared with an array of all registers."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from meridian_resp.errors import CommandError
from meridian_resp.types.strings import registers
from meridian_resp.types.strings.registers import EMPTY, REGISTERS, add, decode, encode

INDEXES = st.integers(-6, 6) | st.integers(60, 140) | st.integers(0, REGISTERS)
RANKS = st.integers(1, 2) | st.integers(1, 33)


@given(st.lists(st.tuples(INDEXES, RANKS)), st.booleans())
@example([(0, 32), (-1, 1), (1, 33), (-1, 51)], False)
def test_an_element_raises_only_its_register(ranks: list[tuple[int, int]], is_dense: bool) -> None:
    model = bytearray(REGISTERS)
    value = encode(model, must_be_dense=is_dense)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(registers, "_murmur_hash", int)  # an element is its own hash
        for index, rank in ranks:
            old, value = value, add(value, [b"%d" % (REGISTERS << rank - 1 | index % REGISTERS)])
            assert (value is old) == (rank <= model[index % REGISTERS])
            model[index % REGISTERS] = max(model[index % REGISTERS], rank)
            assert decode(value) == model


@pytest.mark.parametrize("count", [0, 1, 100])
@pytest.mark.parametrize("runs", [b"", b"\x7f", b"\x7f\xfe", b"\x7f\xff\1", b"\x7f\xff\x40"])
def test_no_element_is_added_to_a_damaged_string(runs: bytes, count: int) -> None:
    with pytest.raises(CommandError, match="INVALIDOBJ"):
        add(EMPTY[:-2] + runs, [b"visitor"] * count)
