"""The last known leader of each group. Routing uses it; elections do not."""

from collections.abc import Iterator


class Leaders:
    """The leader of the highest known term of each group.

    A leader that has stepped down never leads the same term again, so None is final for a term.
    """

    def __init__(self) -> None:
        self._known: dict[int, tuple[int, str | None]] = {}

    def __getitem__(self, group: int) -> tuple[int, str | None]:
        """Returns the term and its leader, None if it has none any more."""
        return self._known.get(group, (0, None))

    def __iter__(self) -> Iterator[tuple[int, int, str | None]]:
        """Yields (group, term, leader)."""
        for group, (term, leader) in self._known.items():
            yield group, term, leader

    def learn(self, group: int, term: int, leader: str | None) -> bool:
        """Records a report unless it is outdated. Returns whether anything changed."""
        known = self._known.get(group)
        if known is not None:
            known_term, known_leader = known
            if term < known_term or (term == known_term and (leader or known_leader is None)):
                return False
        self._known[group] = (term, leader)
        return True
