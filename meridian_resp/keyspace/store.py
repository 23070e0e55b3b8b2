"""The interface of the storage engine for the keyspace."""

from collections.abc import Iterator
from typing import Protocol

from storage import WriteBatch


class Store(Protocol):
    """The methods of the storage engine that the keyspace uses (`storage.Engine`)."""

    def get(self, key: bytes) -> bytes | None:
        """Returns the newest record of a storage key, which may be a tombstone."""

    def scan(
        self, start: bytes, end: bytes, batch: WriteBatch | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields the newest record of each storage key in [start, end), including those in
        `batch`.
        """

    def scan_keys(
        self, start: bytes, end: bytes, batch: WriteBatch | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like `scan`, but without the elements of collections."""

    def prepare_scan(self, start: bytes) -> bool:
        """Runs one step of preparing a scan from `start`; returns whether more are needed."""

    def commit(self, batch: WriteBatch) -> int:
        """Logs and applies a batch; returns the log offset after it.

        Raises:
            StorageError: the batch was neither logged nor applied.
        """
