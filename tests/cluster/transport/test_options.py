import pytest
from attrs import evolve

from cluster.errors import OptionError
from cluster.transport.options import TransportOptions


def test_defaults_are_those_of_the_documents() -> None:
    options = TransportOptions()
    options.validate()
    assert (options.back_off_min_s, options.back_off_max_s) == (0.1, 10.0)
    assert (options.queue_bytes_max, options.read_bytes_max) == (64 << 20, 256 << 10)
    assert (options.handshake_timeout_s, options.keepalive_s, options.silence_s) == (5, 5, 20)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("queue_bytes_max", 1 << 20),
        ("read_bytes", 1 << 20),
        ("back_off_min_s", 11.0),
        ("jitter", 1.0),
        ("keepalive_s", 10.0),
        ("stall_s", 5.0),
        ("pending_max", 4096),
        ("accepts_max", 0),
        ("handshake_timeout_s", 0.0),
    ],
)
def test_invalid_options_are_named(name: str, value: float) -> None:
    with pytest.raises(OptionError, match=name):
        evolve(TransportOptions(), **{name: value}).validate()
