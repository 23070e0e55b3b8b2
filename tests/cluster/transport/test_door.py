from __future__ import annotations

from cluster.transport.door import Door
from cluster.transport.options import TransportOptions
from tests.harness.memory_io import MemoryIo


def test_accepts_per_tick_are_limited() -> None:
    io = MemoryIo()
    door = Door(io.listener, io, TransportOptions(accepts_max=3))
    for _ in range(5):
        io.connect(peer="10.0.0.9:1")
    assert [len(door.accept()) for _ in range(3)] == [3, 2, 0]


def test_an_accept_error_pauses_the_listener() -> None:
    io = MemoryIo()
    door = Door(io.listener, io, TransportOptions())
    io.listener.failure = OSError(24, "Too many open files")
    io.connect()
    assert io.poll() and door.accept() == [] and door.is_resting
    assert io.poll() == []
    door.resume()
    door.resume()
    assert io.poll() and len(door.accept()) == 1 and not door.is_resting


def test_a_closed_acceptor_is_not_polled() -> None:
    io = MemoryIo()
    door = Door(io.listener, io, TransportOptions())
    door.close()
    io.connect()
    assert io.poll() == [] and io.listener.is_closed
