"""Clients with one command at a time, and the history of their results."""

import re
from collections import defaultdict
from collections.abc import Callable, Sequence
from random import Random

from tests.sim.replication.checkers import Violation
from tests.sim.replication.commands import Workload, apply
from tests.sim.replication.linearizability import Operation, is_linearizable
from tests.sim.replication.server import Request

_VALUE = re.compile(r"\d+,")  # as `Workload` writes them; each is written once


class Clients:
    """A fixed number of clients. One that gets no reply gives up, and another takes its place."""

    def __init__(
        self, groups: Sequence[int], count: int, random: Random, prefix: bytes = b""
    ) -> None:
        self.prefix = prefix
        self._random = random
        self._workload = Workload(list(groups), random, prefix)
        self._clients: dict[int, Request | None] = dict.fromkeys(range(count))
        self._next_client = count
        self._histories: list[list[Operation]] = [[] for _ in self._workload.objects]
        self._unanswered: dict[int, list[Request]] = defaultdict(list)

    def choose(self) -> tuple[int, int, Operation] | None:
        """Return the next command of a random client, if it has no reply to wait for."""
        client = self._random.choice(list(self._clients))
        if self._clients[client] is not None:
            return None
        number, slot, command = self._workload.next()
        return number, slot, Operation(client, command, 0.0)

    def send(self, number: int, request: Request, now: float) -> None:
        request.operation.start = now
        self._clients[request.operation.client] = request
        self._histories[number].append(request.operation)

    def refuse(self, request: Request) -> None:
        """The command did not run, and never will."""
        if self._clients.get(request.operation.client) is request:
            self._clients[request.operation.client] = None
        for history in self._histories:
            if request.operation in history:
                history.remove(request.operation)

    def answer(self, request: Request, now: float) -> bool:
        """The reply arrives; return whether the client is still there."""
        operation = request.operation
        if self._clients.get(operation.client) is not request:
            return False
        self._clients[operation.client] = None
        operation.end = now
        for earlier in self._unanswered[request.group]:
            # Requests name their term: this one has taken effect by now, or never will.
            if earlier.term < request.term and earlier.operation.settled is None:
                earlier.operation.settled = now
        return True

    def give_up(self, request: Request) -> None:
        """The client does not know if its command took effect."""
        client = request.operation.client
        if self._clients.get(client) is request:
            self._unanswered[request.group].append(request)
            del self._clients[client]
            self._clients[self._next_client] = None
            self._next_client += 1

    def lose_patience(self, started_before: float) -> None:
        """Clients give up that have waited for too long."""
        for request in list(self._clients.values()):
            if request is not None and request.operation.start < started_before:
                self.give_up(request)

    def read_all(self, read: Callable[[int, bytes], bytes | None], now: float) -> None:
        """End each history with the values that the replicas have, by slot and key."""
        for history, (slot, _, keys) in zip(self._histories, self._workload.objects, strict=True):
            operation = Operation(-1, ("MULTI", *[("GET", key) for key in keys]), now + 1)
            operation.result, operation.end = tuple([read(slot, key) for key in keys]), now + 2
            history.append(operation)

    def check(self) -> tuple[int, int]:
        """Check that all results can be explained.

        Returns:
            The number of commands, and of keys for which the search was given up.

        Raises:
            Violation: they cannot.
        """
        undecided = 0
        for history, (_, _, keys) in zip(self._histories, self._workload.objects, strict=True):
            if is_linearizable(_without_unseen_writes(history), (), apply, has_all_results=True):
                continue
            result = is_linearizable(history, (), apply, 100_000, has_all_results=True)
            if result is False:
                text = "\n".join(map(str, history))
                raise Violation(f"the history of {keys} is not linearizable:\n{text}")
            undecided += result is None
        return sum(map(len, self._histories)), undecided


def _without_unseen_writes(history: Sequence[Operation]) -> list[Operation]:
    """Leave out the unanswered writes whose values are in no reply.

    They may never have taken effect, so an order of the rest explains the whole history. With
    them, the search takes exponential time after a long outage.
    """
    seen = set(_VALUE.findall(repr([one.result for one in history if one.end is not None])))
    return [
        operation
        for operation in history
        if operation.end is not None or seen.issuperset(_VALUE.findall(repr(operation.command)))
    ]
