"""The block cache: parsed blocks of all tables, limited in bytes.

The cache has two generations, `recent` and `former`. New blocks are inserted into `recent`, and
blocks are evicted from `former` one by one. When `former` is empty, the generations are swapped:
all recent blocks become former ones, and only those that are used again move back. So a hit in
`recent` is one dict lookup without bookkeeping (0.05 us), and a scan does not evict frequently
used blocks. Memory is released block by block, since dropping a million small objects at once
would take 50 ms.

An exact LRU order was rejected: it needs a dict deletion and an insertion per hit, 0.15 us more.

Keys are integers: a table gets a base from `reserve` and adds the index of the block.
"""

from attrs import frozen

from storage.sstable.block import Block

_BLOCK_INDEX_BITS = 32


@frozen
class BlockCacheStatistics:
    """Counters since the start, and the current size. Hits are not counted."""

    bytes: int
    bytes_max: int
    blocks: int
    misses: int
    evictions: int


class BlockCache:
    """Parsed blocks by table and block index, with a total size of at most `bytes_max`.

    Invariant: `held_bytes` is the total memory of the cached blocks. It does not exceed
    `bytes_max` when `insert` returns. A block that is larger than `bytes_max` is not cached.

    Attributes:
        bytes_max: the limit.
        held_bytes: present size.
        recent: recently used blocks. A direct lookup here is the fastest path.
        releases_pages: tables keep only a few pages of their files resident.
    """

    __slots__ = (
        "_evictions",
        "_former",
        "_misses",
        "_recent_bytes",
        "_tables",
        "bytes_max",
        "held_bytes",
        "recent",
        "releases_pages",
    )

    def __init__(self, bytes_max: int) -> None:
        assert bytes_max >= 0, bytes_max
        self.bytes_max = bytes_max
        self.held_bytes = 0
        self.releases_pages = False
        self.recent: dict[int, Block] = {}
        self._former: dict[int, Block] = {}
        self._recent_bytes = 0
        self._tables = 0
        self._misses = 0
        self._evictions = 0

    def reserve(self) -> int:
        """Returns the base of the block keys of a new table."""
        self._tables += 1
        return self._tables << _BLOCK_INDEX_BITS

    def get(self, key: int) -> Block | None:
        block = self.recent.get(key)
        if block is not None:
            return block
        block = self._former.pop(key, None)
        if block is None:
            self._misses += 1
            return None
        self.recent[key] = block
        self._recent_bytes += block.memory_bytes
        return block

    def insert(self, key: int, block: Block) -> None:
        """Caches a block after `get` has returned None for it."""
        if block.memory_bytes > self.bytes_max:
            return
        assert key not in self.recent and key not in self._former
        self._make_room(block.memory_bytes)
        self.recent[key] = block
        self._recent_bytes += block.memory_bytes
        self.held_bytes += block.memory_bytes

    def resize(self, bytes_max: int) -> None:
        """Changes the limit and evicts blocks beyond it."""
        self.bytes_max = bytes_max
        self._make_room(0)

    def statistics(self) -> BlockCacheStatistics:
        blocks = len(self.recent) + len(self._former)
        return BlockCacheStatistics(
            self.held_bytes, self.bytes_max, blocks, self._misses, self._evictions
        )

    def check_invariants(self) -> None:
        """Verifies the invariant of the class; for tests."""
        recent = sum(block.memory_bytes for block in self.recent.values())
        former = sum(block.memory_bytes for block in self._former.values())
        assert recent == self._recent_bytes
        assert recent + former == self.held_bytes <= self.bytes_max
        assert not self.recent.keys() & self._former.keys()

    def _make_room(self, wanted: int) -> None:
        # Swapping at half the limit keeps both generations in use during a steady stream of
        # misses.
        if self._recent_bytes + wanted > self.bytes_max // 2 and not self._former:
            self._age()
        while self.held_bytes + wanted > self.bytes_max and self.held_bytes:
            if not self._former:
                self._age()
            _, block = self._former.popitem()
            self.held_bytes -= block.memory_bytes
            self._evictions += 1

    def _age(self) -> None:
        self._former, self.recent = self.recent, self._former
        self._recent_bytes = 0
