"""The stages of FT.AGGREGATE. Each takes all rows and returns new ones."""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import product
from typing import Final

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.search.arguments import Arguments, Budget, TooLarge, shown, unsupported
from meridian_resp.search.expressions import Expression, Value, number_in
from meridian_resp.search.rows import ROW_BYTES, Items, Ranking, Row, position, value_bytes
from meridian_resp.search.words import fold_case

#: They ignore NaN, which has no place in the order.
_OF_ORDER: Final = frozenset({"MIN", "MAX", "QUANTILE"})
_OF_NUMBERS: Final = _OF_ORDER | {"SUM", "AVG", "STDDEV"}
_OF_DISTINCT: Final = frozenset({"COUNT_DISTINCT", "COUNT_DISTINCTISH", "TOLIST"})
_SORTED_AT_ONCE: Final = 200
#: What SORTBY keeps without MAX and LIMIT, as in RediSearch.
_SORTED_BY_DEFAULT: Final = 10
_SAMPLE_MAX: Final = 1000

#: Returns a random number from 0 to below its argument.
type Draw = Callable[[int], int]


def property_name(given: bytes) -> bytes:
    return given.removeprefix(b"@")


def _with_one_nan(value: Value) -> Value:
    """Sets and dictionaries take two NaNs as equal only if they are the same object."""
    return math.nan if isinstance(value, float) and math.isnan(value) else value


@attrs.frozen
class Apply:
    expression: Expression
    #: None for FILTER.
    name: bytes | None

    def run(self, rows: list[Row], budget: Budget) -> Steps[list[Row]]:
        kept, expression = [], self.expression
        uses = Counter(expression.names).items()
        for row in rows:
            size = 0
            for name, count in uses:
                size += count * value_bytes(read := row.values.get(name))
                if budget.spend(len(read) // 8 if isinstance(read, list) else 0):
                    yield
            if expression.is_too_large(size):
                raise CommandError("ERR An expression would process too much text for one row")
            value = yield from expression.evaluate(row.values, budget)
            if self.name is not None:
                budget.hold(value_bytes(value))
                row.values[self.name] = _with_one_nan(value)
                if row.content:
                    row.content.pop(self.name, None)
            if self.name is not None or value:
                kept.append(row)
            if budget.spend(2 + len(uses) + size // 256):
                yield
        return kept


@attrs.frozen
class Fold:
    """Replaces texts by their folded form. The reply keeps the original of the `kept` ones."""

    names: list[bytes]
    kept: frozenset[bytes]

    def run(self, rows: list[Row], budget: Budget) -> Steps[list[Row]]:
        for row in rows:
            for name in self.names:
                size = 0
                if isinstance(text := row.values.get(name), bytes):
                    row.values[name], size = fold_case(text), len(text)
                    if name in self.kept:
                        row.content = (row.content or {}) | {name: text}
                        budget.hold(value_bytes(text))
                if budget.spend(2 + size // 64):
                    yield
        return rows


@attrs.frozen
class Unfold:
    """A LOAD after other stages: later ones get the originals of what `Fold` has kept."""

    names: list[bytes]

    def run(self, rows: list[Row], budget: Budget) -> Steps[list[Row]]:
        for row in rows:
            for name in self.names:
                if row.content and name in row.content:
                    row.values[name] = row.content.pop(name)
            if budget.spend(1 + len(self.names)):
                yield
        return rows


@attrs.define
class Arrange:
    """SORTBY and LIMIT. `order` has properties, each with whether it is descending."""

    order: list[tuple[bytes, bool]] = attrs.Factory(list)
    offset: int = 0
    limit: int = _SORTED_BY_DEFAULT

    def run(self, rows: list[Row], budget: Budget) -> Steps[list[Row]]:
        end = self.offset + self.limit
        if not self.order:
            return rows[self.offset : end]
        ranking, step = Ranking(end), max(_SORTED_AT_ONCE // len(self.order), 1)
        kept = total_bytes = largest_bytes = 0
        for start in range(0, len(rows), step):
            entries = [
                ([position(row.values.get(name), down) for name, down in self.order], at, row)
                for at, row in enumerate(rows[start : start + step], start)
            ]
            # The keys are copies, also of a text that many rows share.
            sizes = [sum([value_bytes(key) for _, key in keys]) for keys, _, _ in entries]
            total_bytes, largest_bytes = total_bytes + sum(sizes), max(largest_bytes, *sizes)
            kept += ranking.add(entries)
            if min(total_bytes, kept * largest_bytes) > budget.bytes_max:
                raise TooLarge
            if budget.spend(10 + 4 * len(entries) * len(self.order)):
                yield
        ordered = []
        for _, (_, _, row) in zip(range(end), ranking.drain(), strict=False):
            ordered.append(row)
            if budget.spend(3):
                yield
        return ordered[self.offset :]


@attrs.frozen
class Reducer:
    """`by` and `is_descending` are for FIRST_VALUE, `share` for QUANTILE, `size` for samples."""

    function: str
    name: bytes
    draw: Draw
    source: bytes = b""
    by: bytes = b""
    is_descending: bool = False
    share: float = 0.0
    size: int = 0

    def reduce(self, rows: list[Row], budget: Budget) -> Steps[Value]:
        if self.function == "COUNT":
            return float(len(rows))
        if self.function == "FIRST_VALUE":
            order = [(self.by, self.is_descending)] if self.by else []
            (first,) = yield from Arrange(order, 0, 1).run(rows, budget)
            return first.values.get(self.source)
        if self.function == "RANDOM_SAMPLE":
            return (yield from self._sample(rows, budget))
        if self.function == "TOLIST":
            return (yield from self._distinct(rows, budget))
        if self.function in _OF_DISTINCT:
            return (yield from self._count_distinct(rows, budget))
        numbers: list[float] = []
        takes_nan = self.function not in _OF_ORDER
        for row in rows:
            number = number_in(row.values.get(self.source))
            if number is not None and (takes_nan or not math.isnan(number)):
                numbers.append(number)
            if budget.spend(2):
                yield
        if self.function == "QUANTILE" and numbers:
            return (yield from self._quantile(numbers, budget))
        return _with_one_nan(self._of_numbers(numbers))

    def _distinct(self, rows: list[Row], budget: Budget) -> Steps[Items]:
        items, seen = Items(), set()
        for value in self._values(rows):
            if value is not None and value not in seen:
                seen.add(value)
                items.append(value)
                items.size_bytes += value_bytes(value)
            if budget.spend(2):
                yield
        return items

    def _count_distinct(self, rows: list[Row], budget: Budget) -> Steps[float]:
        """A list counts as one value."""
        seen: set[object] = set()
        for row in rows:
            value = row.values.get(self.source)
            seen.add(tuple(value) if isinstance(value, list) else value)
            if budget.spend(2 + (len(value) // 16 if isinstance(value, list) else 0)):
                yield
        return float(len(seen) - (None in seen))

    def _sample(self, rows: list[Row], budget: Budget) -> Steps[list[bytes | float]]:
        """Reservoir sampling."""
        sample: list[bytes | float] = []
        count = 0
        for value in self._values(rows):
            count += value is not None
            if value is not None and count <= self.size:
                sample.append(value)
            elif value is not None and (place := self.draw(count)) < self.size:
                sample[place] = value
            if budget.spend(3):
                yield
        return sample

    def _values(self, rows: list[Row]) -> Iterator[bytes | float | None]:
        """Each element of a list counts as a value."""
        for row in rows:
            value = row.values.get(self.source)
            yield from value or (None,) if isinstance(value, list) else (value,)

    def _quantile(self, numbers: list[float], budget: Budget) -> Steps[float]:
        rank = max(math.ceil(self.share * len(numbers)), 1)
        ranking = Ranking(rank)
        for start in range(0, len(numbers), _SORTED_AT_ONCE):
            part = numbers[start : start + _SORTED_AT_ONCE]
            ranking.add(zip(part))
            if budget.spend(10 + len(part)):
                yield
        ordered = ranking.drain()
        for _ in range(rank - 1):
            next(ordered)
            if budget.spend():
                yield
        return float(next(ordered)[0])

    def _of_numbers(self, numbers: list[float]) -> float:
        if self.function == "MIN":
            return min(numbers, default=math.inf)
        if self.function == "MAX":
            return max(numbers, default=-math.inf)
        if not numbers:
            return 0.0 if self.function == "STDDEV" else math.nan
        total = sum(numbers)
        if self.function != "STDDEV":
            return total if self.function == "SUM" else total / len(numbers)
        spread = math.dist(numbers, [total / len(numbers)] * len(numbers))
        return spread / math.sqrt(max(len(numbers) - 1, 1))


def parse_reducer(arguments: Arguments, draw: Draw) -> Reducer:
    """Parses what follows REDUCE. Raises CommandError."""
    function = arguments.word("REDUCE")
    if function not in {*_OF_NUMBERS, *_OF_DISTINCT, "COUNT", "FIRST_VALUE", "RANDOM_SAMPLE"}:
        raise unsupported(f"The reducer {function}")
    given = arguments.counted(function)
    name = b"__generated_alias" + function.encode() + b",".join(map(property_name, given))
    name = arguments.take("AS") if arguments.accept(b"AS") else name.lower()
    own, by, is_descending, share = Arguments(given), b"", False, 0.0
    source = b"" if function == "COUNT" else property_name(own.take(function))
    if function == "QUANTILE" and not 0 <= (share := own.number(function)) <= 1:
        raise CommandError("Percentage must be between 0.0 and 1.0")
    size = own.integer(function, 0, _SAMPLE_MAX) if function == "RANDOM_SAMPLE" else 0
    if function == "FIRST_VALUE" and own.accept(b"BY"):
        by = property_name(own.take("BY"))
        is_descending = not own.accept(b"ASC") and own.accept(b"DESC")
    if own:
        raise CommandError(f"Bad arguments for {function}: Unknown argument {shown(own.peek())}")
    return Reducer(function, name, draw, source, by, is_descending, share, size)


@attrs.frozen
class Group:
    names: list[bytes]
    reducers: list[Reducer]

    def run(self, rows: list[Row], budget: Budget) -> Steps[list[Row]]:
        groups: dict[tuple[bytes | float | None, ...], list[Row]] = {}
        for row in rows:
            for identity in self._identities(row, budget):
                if identity not in groups:
                    budget.hold(ROW_BYTES + 100 * (len(self.names) + len(self.reducers)))
                groups.setdefault(identity, []).append(row)
                if budget.spend(3 + len(self.names)):
                    yield
        results = []
        for identity, members in groups.items():
            values: dict[bytes, Value] = dict(zip(self.names, identity, strict=True))
            for reducer in self.reducers:
                value = values[reducer.name] = yield from reducer.reduce(members, budget)
                budget.hold(value_bytes(value))
                if budget.spend(4):
                    yield
            arrays = members[0].content
            arrays = arrays and {name: arrays[name] for name in self.names if name in arrays}
            results.append(Row(b"", 0.0, values, arrays))
            if budget.spend(3):
                yield
        return results

    def _identities(self, row: Row, budget: Budget) -> Iterable[tuple[bytes | float | None, ...]]:
        """A row belongs to one group for each element of a list."""
        values = [row.values.get(name) for name in self.names]
        choices: list[Sequence[bytes | float | None]] = [
            one or (None,) if isinstance(one, list) else (one,) for one in values
        ]
        if (count := math.prod(map(len, choices))) > 100_000:
            raise CommandError("ERR A row belongs to too many groups")
        budget.hold(8 * (count - 1))
        return product(*choices)


Stage = Apply | Arrange | Group | Fold | Unfold
