"""The cursors of FT.AGGREGATE. A cursor has the remaining rows of a finished result."""

from collections.abc import Callable
from typing import Final

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.search import arguments
from meridian_resp.search.rows import Row

#: Of one user, if no other has cursors.
_CURSORS_MAX: Final = 128


@attrs.define(eq=False)
class Cursor:
    """Only `user` may use it. `rows` are in reverse order. `count` is that of the next read."""

    user: str
    index: bytes
    prefixes: tuple[bytes, ...]
    rows: list[Row]
    total: int
    count: int
    idle_ms: int
    size_bytes: int
    identifier: int = 0
    used_at_ms: int = 0
    replied_in_tick: int = 0


class Cursors:
    def __init__(self, draw_bits: Callable[[int], int]) -> None:
        self._draw_bits = draw_bits
        self._open: dict[int, Cursor] = {}

    def expire(self, now_ms: int) -> None:
        for cursor in list(self._open.values()):
            if now_ms - cursor.used_at_ms > cursor.idle_ms:
                self.close(cursor)

    def fail_tick(self, tick: int) -> None:
        """Closes the cursors whose replies are lost, because their next reads would skip rows."""
        for cursor in list(self._open.values()):
            if cursor.replied_in_tick == tick:
                self.close(cursor)

    def find(self, identifier: int, user: str) -> Cursor | None:
        cursor = self._open.get(identifier)
        return cursor if cursor is not None and cursor.user == user else None

    def figures(self, index: bytes) -> dict[str, int]:
        """Returns `cursor_stats` of FT.INFO."""
        own, count = sum([one.index == index for one in self._open.values()]), len(self._open)
        return {
            "global_idle": count, "global_total": count, "index_capacity": _CURSORS_MAX,
            "index_total": own,
        }  # fmt: skip

    def close(self, cursor: Cursor) -> None:
        self._open.pop(cursor.identifier, None)
        cursor.identifier = 0

    def take(self, cursor: Cursor, now_ms: int) -> list[Row]:
        """Returns the next rows. Afterwards the cursor is open if and only if it has more."""
        rows = cursor.rows[: -cursor.count - 1 : -1]
        del cursor.rows[-cursor.count :]
        cursor.used_at_ms = now_ms
        if not cursor.rows:
            self.close(cursor)
        elif not cursor.identifier:
            self._check_room(cursor)
            # JavaScript has exact integers of up to 53 bits.
            while not cursor.identifier or cursor.identifier in self._open:
                cursor.identifier = self._draw_bits(52)
            self._open[cursor.identifier] = cursor
        return rows

    def _check_room(self, new: Cursor) -> None:
        """Cursors of other users count half, so a user takes at most half of the free room."""
        count = size = 0.0
        for cursor in (new, *self._open.values()):
            weight = 1 if cursor.user == new.user else 0.5
            count += weight
            size += weight * cursor.size_bytes
        if count > _CURSORS_MAX or size > arguments.RESULT_BYTES_MAX:
            raise CommandError(
                "Too many cursors are open, or their results are too large. Read them to the end, "
                "or use FT.CURSOR DEL"
            )
