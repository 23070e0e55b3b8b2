"""Tracks which versions are in use, and which table files can be removed.

Readers that run for more than one synchronous step (scans, flushes, compactions, backups) pin the
version that they read. A file is removed when neither the newest nor a pinned version contains it.
So edits only change the layout, and removing files follows automatically.

A point read in the serving task needs no pin, since no other task runs in the meantime.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from attrs import frozen

from storage.manifest.version import Version


@frozen
class VersionSetStatistics:
    versions: int
    pins: int
    files: int


class _Held:
    """A version whose files must be kept, because it is the newest one or pinned."""

    __slots__ = ("is_newest", "pins", "version")

    def __init__(self, version: Version) -> None:
        self.version = version
        self.pins = 0
        self.is_newest = True


class Pin:
    """A reader's reference to a version. `VersionSet.pinned` releases it automatically."""

    __slots__ = ("_held", "_owner", "version")

    def __init__(self, owner: VersionSet, held: _Held) -> None:
        self._owner = owner
        self._held: _Held | None = held
        self.version = held.version

    def release(self) -> None:
        """Releases the version, whose files may then be removed. May be called twice."""
        held, self._held = self._held, None
        if held is not None:
            self._owner._release(held)


class VersionSet:
    """The newest version and the pinned ones.

    Invariants: `_references` has for every file the number of versions in the set that contain it.
    Each version in the set is the newest one or pinned.
    """

    def __init__(self, version: Version, on_unreferenced: Callable[[list[int]], None]) -> None:
        """Creates the set with its first version.

        Args:
            version: the version that recovery found.
            on_unreferenced: called by `install` or `Pin.release` with the numbers of files that no
                version in the set contains any more. It must not call methods of this object.
        """
        self._on_unreferenced = on_unreferenced
        self._references: dict[int, int] = {}
        self._versions: list[_Held] = []
        self._newest = self._hold(version)

    @property
    def newest(self) -> Version:
        """The version for new readers."""
        return self._newest.version

    def install(self, version: Version) -> None:
        """Makes `version` the newest. The previous one is dropped with its last pin."""
        former = self._newest
        # The new version is added first, so that files of both versions stay referenced.
        self._newest = self._hold(version)
        former.is_newest = False
        if former.pins == 0:
            self._drop(former)

    def pin(self) -> Pin:
        """Pins the newest version until the pin is released."""
        self._newest.pins += 1
        return Pin(self, self._newest)

    @contextmanager
    def pinned(self) -> Iterator[Version]:
        """Pins the newest version for the duration of a `with` block."""
        pin = self.pin()
        try:
            yield pin.version
        finally:
            pin.release()

    def is_referenced(self, number: int) -> bool:
        """Returns whether a version in the set contains the file."""
        return number in self._references

    def referenced_numbers(self) -> frozenset[int]:
        return frozenset(self._references)

    def statistics(self) -> VersionSetStatistics:
        pins = sum(held.pins for held in self._versions)
        return VersionSetStatistics(len(self._versions), pins, len(self._references))

    def check_invariants(self) -> None:
        """Verifies the invariants of the class; for tests."""
        counted: dict[int, int] = {}
        for held in self._versions:
            assert held.is_newest == (held is self._newest)
            assert held.is_newest or held.pins > 0
            for number in held.version.numbers():
                counted[number] = counted.get(number, 0) + 1
        assert counted == self._references

    def _hold(self, version: Version) -> _Held:
        held = _Held(version)
        self._versions.append(held)
        for number in version.numbers():
            self._references[number] = self._references.get(number, 0) + 1
        return held

    def _release(self, held: _Held) -> None:
        assert held.pins > 0
        held.pins -= 1
        if held.pins == 0 and not held.is_newest:
            self._drop(held)

    def _drop(self, held: _Held) -> None:
        self._versions.remove(held)
        unreferenced = []
        for number in held.version.numbers():
            self._references[number] -= 1
            if self._references[number] == 0:
                del self._references[number]
                unreferenced.append(number)
        if unreferenced:
            self._on_unreferenced(sorted(unreferenced))
