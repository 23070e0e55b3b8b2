import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.replication.configuration import (
    Configuration,
    Quorum,
    decode_configuration,
    encode_configuration,
)
from storage.errors import CorruptionError

VOTERS = st.lists(st.sampled_from("ABCDE"), min_size=1, unique=True).map(tuple)


@given(VOTERS, st.just(()) | VOTERS, st.dictionaries(st.sampled_from("ABCDE"), st.integers(1, 9)))
def test_a_majority_of_each_set_has_reached_the_value(
    voters: tuple[str, ...], outgoing: tuple[str, ...], values: dict[str, int]
) -> None:
    configuration = Configuration(voters, outgoing)

    def has_majorities(value: int) -> bool:
        sets = [voters, outgoing] if outgoing else [voters]
        return all(2 * sum(values.get(n, 0) >= value for n in part) > len(part) for part in sets)

    expected = max(value for value in range(10) if has_majorities(value))
    assert Quorum.of(configuration).reached(values) == expected
    assert decode_configuration(encode_configuration(configuration)) == configuration


def test_more_than_a_majority_may_be_needed() -> None:
    configuration = Configuration(("A", "B"), ("A", "B", "C", "D"))
    assert Quorum.of(configuration).reached({"A": 3, "B": 3, "C": 2, "D": 1}, 3) == 2
    assert Quorum.of(configuration).reached({"A": 3, "B": 1, "C": 3, "D": 3}, 3) == 1


@pytest.mark.parametrize("data", [b"", b"\x92\x90\x90", b"\x90", b"\x91\xa1A"])
def test_malformed_configurations_are_refused(data: bytes) -> None:
    with pytest.raises(CorruptionError):
        decode_configuration(data)
