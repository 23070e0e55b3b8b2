from random import Random

from hypothesis import given
from hypothesis import strategies as st

from cluster.identity import Endpoint
from cluster.transport.dialling import Destination, Dial
from cluster.transport.options import TransportOptions

OPTIONS = TransportOptions()


def dial(seed: int = 1) -> Dial:
    """An endpoint that was never tried."""
    return Dial(Destination(Endpoint("10.0.0.1", 7400), False), OPTIONS, Random(seed))


@given(st.integers(0, 2**32), st.integers(1, 100))
def test_the_pause_doubles_between_its_bounds(seed: int, failures: int) -> None:
    tried = dial(seed)
    for _ in range(failures):
        tried.fail(100.0, up_s=0.0)
    longest = min(0.1 * 2 ** (failures - 1), 10.0)
    assert 100 + longest / 2 <= tried.retry_at <= 100 + longest
    assert not tried.may_try(100.0) and tried.may_try(tried.retry_at)


def test_a_stable_link_resets_the_backoff() -> None:
    tried = dial()
    for _ in range(10):
        tried.fail(0.0, up_s=1.0)
    assert tried.retry_at >= 5.0
    tried.fail(0.0, up_s=10.0)
    assert tried.retry_at <= 0.1


def test_an_unused_endpoint_is_forgotten() -> None:
    tried = dial()
    tried.fail(0.0, up_s=0.0)
    assert tried.next_check() == tried.retry_at + OPTIONS.forget_s
    assert tried.is_forgettable(61.0) and not tried.is_forgettable(60.0)
    tried.is_wanted = True
    assert tried.next_check() == tried.retry_at and not tried.is_forgettable(1000.0)


def test_an_inbound_link_ends_the_backoff() -> None:
    tried = dial()
    tried.fail(0.0, up_s=0.0)
    tried.end_backoff(0.01)
    assert tried.may_try(0.01)
    tried.end_backoff(99.0)
    assert tried.retry_at == 0.01
