"""The denied commands and failed logins that ACL LOG shows."""

import itertools
from collections import deque
from typing import TYPE_CHECKING, Final

import attrs

if TYPE_CHECKING:
    from collections.abc import Callable

    from meridian_resp.config.settings import Settings
    from meridian_resp.session.permissions import Reason
    from meridian_resp.session.session import Session

#: Longer keys, channels and user names are cut, because any client can cause entries.
NAME_BYTES_MAX: Final = 1024
#: An event is counted in an equal entry that is among this many newest ones, and not too old.
_GROUPED_ENTRIES: Final = 10
_GROUPED_S: Final = 60.0


@attrs.define
class AccessEntry:
    """Entries are equal if they are about the same event.

    Attributes:
        place: `toplevel`, `multi` or `lua`.
        at_s, client: monotonic time and CLIENT INFO of the last occurrence.
        created_ms, updated_ms: Unix times of the first and the last occurrence.
    """

    reason: Reason
    place: str
    subject: bytes
    user: bytes
    at_s: float = attrs.field(eq=False)
    client: str = attrs.field(eq=False)
    identifier: int = attrs.field(eq=False)
    created_ms: int = attrs.field(eq=False)
    updated_ms: int = attrs.field(eq=False)
    count: int = attrs.field(eq=False, default=1)


class AccessLog:
    """At most `acllog-max-len` entries, the newest first. `describe` returns CLIENT INFO."""

    def __init__(
        self,
        settings: Settings,
        monotonic: Callable[[], float],
        wall_ms: Callable[[], int],
        describe: Callable[[Session, float], str],
    ) -> None:
        self._settings = settings
        self._monotonic = monotonic
        self._wall_ms = wall_ms
        self._describe = describe
        self._next_identifier = 0
        self.entries: deque[AccessEntry] = deque()

    def add(
        self, client: Session, reason: Reason, place: str, subject: bytes, user: bytes
    ) -> None:
        now_s, now_ms, entries = self._monotonic(), self._wall_ms(), self.entries
        names = subject[:NAME_BYTES_MAX], user[:NAME_BYTES_MAX]
        line = self._describe(client, now_s)
        entry = AccessEntry(
            reason, place, *names, now_s, line, self._next_identifier, now_ms, now_ms
        )
        for index, earlier in enumerate(itertools.islice(entries, _GROUPED_ENTRIES)):
            if earlier == entry and now_s - earlier.at_s <= _GROUPED_S:
                entry.count += earlier.count
                entry.identifier, entry.created_ms = earlier.identifier, earlier.created_ms
                del entries[index]
                break
        else:
            self._next_identifier += 1
        entries.appendleft(entry)
        while len(entries) > self._settings.acllog_max_len:
            entries.pop()
