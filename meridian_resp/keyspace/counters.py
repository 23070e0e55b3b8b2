"""The counters of the keyspace, for INFO and metrics."""


class KeyspaceCounters:
    __slots__ = (
        "deleted_keys",
        "evicted_keys",
        "expired_fields",
        "expired_keys",
        "freed_keys",
        "hits",
        "misses",
    )

    def __init__(self) -> None:
        self.hits = 0
        self.misses = 0
        self.expired_keys = 0
        self.expired_fields = 0
        #: Keys deleted because of `maxmemory`.
        self.deleted_keys = 0
        #: Values removed from the cache.
        self.evicted_keys = 0
        #: Cached values of flushed databases that were freed in slices.
        self.freed_keys = 0

    def reset(self) -> None:
        """Resets the counters, for CONFIG RESETSTAT."""
        self.hits = self.misses = self.expired_keys = self.evicted_keys = self.freed_keys = 0
        self.deleted_keys = self.expired_fields = 0
