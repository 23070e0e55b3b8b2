"""Limits with which nearly all collections stay on disk, and a server that has them."""

import sys

import pytest

from meridian_resp.__main__ import main
from meridian_resp.keyspace import on_disk, slices, stored_elements, value_records
from meridian_resp.keyspace.collection import OwnChange, Unloaded


def keep_on_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """A collection with two elements leaves the cache within two ticks after each load."""
    monkeypatch.setattr(value_records, "PACKED_BYTES_MAX", 0)
    monkeypatch.setattr(on_disk, "is_worth_opening", lambda count, content_bytes: True)
    monkeypatch.setattr(on_disk, "_CACHE_SHARES", 1 << 40)
    monkeypatch.setattr(on_disk, "_FIRST_CHECK_MS", 0)
    monkeypatch.setattr(on_disk, "_NEXT_CHECK_MS", 0)
    monkeypatch.setattr(stored_elements, "READ_AHEAD_MAX", 2)
    monkeypatch.setattr(stored_elements, "RANGE_ELEMENTS_MAX", 15 * slices.SLICE_ELEMENTS)
    monkeypatch.setattr(stored_elements, "_SURPLUS_MAX", 1)
    monkeypatch.setattr(slices, "KEPT_BYTES_MAX", 20)
    apply = Unloaded.apply

    def apply_without_storage(self: Unloaded, change: OwnChange) -> None:
        """A read that failed here would leave the change half applied."""
        with pytest.MonkeyPatch.context() as during:
            during.setattr(self.stored, "_store", None)
            apply(self, change)

    monkeypatch.setattr(Unloaded, "apply", apply_without_storage)


if __name__ == "__main__":
    slices.SLICE_ELEMENTS = 10
    keep_on_disk(pytest.MonkeyPatch())
    sys.exit(main())
