"""A simulated network with a hashed trace, so that two runs of a seed can be compared.

Datagrams are lost, duplicated and reordered. A link keeps its order. When it breaks, messages in
flight are lost and the sender learns of it later, as with TCP. A clogged route is only slow.
"""

import hashlib
from collections.abc import Callable
from random import Random

from attrs import define, field

from cluster.identity import Endpoint
from tests.sim.virtual_time import Action, VirtualTime


@define
class NetworkOptions:
    loss: float = 0.02
    duplication: float = 0.01
    delay_s: tuple[float, float] = (0.0005, 0.02)
    clogged_s: tuple[float, float] = (0.5, 4.0)
    break_noticed_s: tuple[float, float] = (0.2, 3.0)


@define(eq=False)
class Port:
    """The address of a machine. `is_up`: a process listens there."""

    endpoint: Endpoint
    number: int
    is_up: bool = False
    sent_bytes: int = 0
    failing: set[Endpoint] = field(factory=set)


class Network(VirtualTime):
    def __init__(self, seed: int, options: NetworkOptions) -> None:
        super().__init__()
        self.random = Random(seed)
        self.options = options
        self.ports: dict[Endpoint, Port] = {}
        self.blocked: set[tuple[int, int]] = set()
        self.clogged: set[tuple[int, int]] = set()
        self.print_line: Callable[[str], None] | None = None
        self._digest = hashlib.sha256()
        self._link_free_at: dict[tuple[int, int], float] = {}

    def note(self, what: str, payload: bytes = b"") -> None:
        self._digest.update(f"{self.now:.9f} {what} ".encode())
        self._digest.update(payload)
        if self.print_line is not None:
            self.print_line(f"{self.now:10.4f} {what}")

    def digest(self) -> str:
        return self._digest.hexdigest()

    def add(self, endpoint: Endpoint) -> Port:
        port = self.ports[endpoint] = Port(endpoint, len(self.ports))
        return port

    def is_cut(self, source: int, target: int) -> bool:
        return (source, target) in self.blocked

    def divide(self, side: set[int], *, is_one_way: bool = False) -> None:
        """Cuts these machines off. With `is_one_way` they still receive."""
        rest = {port.number for port in self.ports.values()} - side
        for inner in side:
            for outer in rest:
                self.blocked.add((inner, outer))
                if not is_one_way:
                    self.blocked.add((outer, inner))

    def heal(self) -> None:
        self.blocked.clear()
        self.clogged.clear()

    def send_datagram(
        self, source: Port, target: Endpoint, payload: bytes, deliver: Action
    ) -> None:
        source.sent_bytes += len(payload)
        self.note(f"datagram {source.number}>{target}", payload)
        copies = 1
        if self.random.random() < self.options.loss:
            copies = 0
        elif self.random.random() < self.options.duplication:
            copies = 2
        for _ in range(copies):
            self._carry(source, target, self._delay_s(source, target), deliver)

    def send_message(
        self,
        source: Port,
        target: Endpoint,
        payload: bytes,
        *,
        deliver: Action,
        fail: Action,
    ) -> None:
        source.sent_bytes += len(payload)
        self.note(f"message {source.number}>{target}", payload)
        port = self.ports.get(target)
        if port is None or not self._is_link_possible(source, port):
            self._break(source, target, fail)
            return
        way = (source.number, port.number)
        arrives = max(
            self.now + self._delay_s(source, target), self._link_free_at.get(way, 0.0) + 1e-6
        )
        self._link_free_at[way] = arrives

        def arrive() -> None:
            if self._is_link_possible(source, port):
                deliver()
            else:
                self._break(source, target, fail)

        self.at(arrives, arrive)

    def _is_link_possible(self, source: Port, target: Port) -> bool:
        # A link needs both directions: acknowledgements of one come with the other.
        is_cut = self.is_cut(source.number, target.number) or self.is_cut(
            target.number, source.number
        )
        return source.is_up and target.is_up and not is_cut

    def _break(self, source: Port, target: Endpoint, fail: Action) -> None:
        if target in source.failing:
            return
        source.failing.add(target)

        def notice() -> None:
            source.failing.discard(target)
            if source.is_up:
                fail()

        self.after(self.random.uniform(*self.options.break_noticed_s), notice)

    def _carry(self, source: Port, target: Endpoint, delay_s: float, deliver: Action) -> None:
        port = self.ports.get(target)
        if port is None or self.is_cut(source.number, port.number):
            return

        def arrive() -> None:
            if port.is_up and not self.is_cut(source.number, port.number):
                deliver()

        self.after(delay_s, arrive)

    def _delay_s(self, source: Port, target: Endpoint) -> float:
        port = self.ports.get(target)
        if port is not None and (source.number, port.number) in self.clogged:
            return self.random.uniform(*self.options.clogged_s)
        return self.random.uniform(*self.options.delay_s)
