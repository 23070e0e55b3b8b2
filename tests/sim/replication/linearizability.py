"""Checks whether a history of concurrent operations is linearizable.

The search of Wing and Gong, with Lowe's cache of visited states: "Testing for linearizability"
(Gavin Lowe, 2017). An operation without a result may have taken effect at any time after its
start, or never.
"""

from collections.abc import Callable, Hashable, Sequence

import attrs


@attrs.define(eq=False)
class Operation:
    """One operation of a client.

    `end` is None if no result arrived. `settled` is when it became certain that such an operation
    has taken effect or never will.
    """

    client: int
    command: tuple[Hashable, ...]
    start: float
    end: float | None = None
    result: Hashable = None
    settled: float | None = None

    def __str__(self) -> str:
        end = "..." if self.end is None else f"{self.end:.3f} -> {self.result!r}"
        words = " ".join(map(str, self.command))
        return f"client {self.client}: {words} [{self.start:.3f}, {end}]"


Apply = Callable[[Hashable, tuple[Hashable, ...]], tuple[Hashable, Hashable]]


def is_linearizable(
    operations: Sequence[Operation],
    initial: Hashable,
    apply: Apply,
    states_max: int = 20_000,
    *,
    is_pipelined: bool = False,
    has_all_results: bool = False,
) -> bool | None:
    """Search an order of all operations that explains their results.

    Args:
        apply: returns the state after a command in a given state, and its result.
        states_max: when to give up: the search can take exponential time.
        is_pipelined: operations of a client overlap, and must take effect in the order of starts.
        has_all_results: unanswered operations, too, can take effect only with their `result`.

    Returns:
        None if the search was given up.
    """
    operations = sorted(operations, key=lambda operation: operation.start)
    missing = sum(1 << i for i, operation in enumerate(operations) if operation.end is not None)
    earlier = _earlier_of_client(operations) if is_pipelined else [0] * len(operations)
    visited: set[tuple[int, Hashable]] = set()
    # (operations that took effect, first one that did not, latest start of one that did, state,
    # the state before if the last operation was unanswered)
    stack: list[tuple[int, int, float, Hashable, Hashable]] = [(0, 0, 0.0, initial, None)]
    while stack:
        done, first, latest, state, before = stack.pop()
        if not missing & ~done:
            return True
        if len(visited) > states_max:
            return None
        end_min = float("inf")
        for number in range(first, len(operations)):
            operation = operations[number]
            if operation.start > end_min:
                break  # something ended before this operation began
            if done >> number & 1:
                continue
            if operation.end is not None:
                end_min = min(end_min, operation.end)
            if earlier[number] & missing & ~done:
                continue
            after, result = apply(state, operation.command)
            if operation.end is None:
                is_late = operation.settled is not None and latest > operation.settled
                if after == state or is_late:
                    continue
            if result != operation.result and (has_all_results or operation.end is not None):
                continue
            if before is not None and apply(before, operation.command) == (after, result):
                continue  # the same order without the unanswered operation is tried, too
            new = done | 1 << number | earlier[number]
            if (new, after) not in visited:
                visited.add((new, after))
                next_first = (~new & new + 1).bit_length() - 1  # the lowest bit that is 0
                undone = state if operation.end is None else None
                stack.append((new, next_first, max(latest, operation.start), after, undone))
    return False


def _earlier_of_client(operations: Sequence[Operation]) -> list[int]:
    """Return for each operation the earlier ones of its client, as bits."""
    earlier: list[int] = []
    by_client: dict[int, int] = {}
    for number, operation in enumerate(operations):
        earlier.append(by_client.get(operation.client, 0))
        by_client[operation.client] = earlier[-1] | 1 << number
    return earlier
