"""The databases into which a replica loads a snapshot."""

import pytest

from meridian_resp.errors import TickAbandoned
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.staging import Staging
from meridian_resp.keyspace.system_records import Position, announce_loss
from tests.harness.memory_store import MemoryStore
from tests.meridian_resp.keyspace.test_keyspace import opened, put

POSITION = Position("a" * 40, 7, 1, False)


def staged(store: MemoryStore) -> tuple[Keyspace, Staging]:
    keyspace = opened(store)
    put(keyspace, keyspace.databases[0], b"k", b"old")
    staging = Staging(keyspace, frozenset())
    put(keyspace, staging.databases[1], b"k", b"new")
    keyspace.commit()
    return keyspace, staging


def state_of(keyspace: Keyspace) -> tuple[object, ...]:
    return *[
        (one.get(b"k"), one.count) for one in keyspace.databases[:2]
    ], keyspace.numbered.position


def test_compaction_keeps_the_records_only_until_the_load_ends() -> None:
    keyspace, staging = staged(MemoryStore())
    assert keyspace.numbered.live_keyspace_ids == set(range(8))
    staging.close()
    assert keyspace.numbered.live_keyspace_ids == set(range(4))


@pytest.mark.parametrize("is_committed", [True, False])
def test_data_and_position_change_together(is_committed: bool) -> None:
    store = MemoryStore()
    keyspace, staging = staged(store)
    staging.install()
    keyspace.numbered.set_position(POSITION)
    if is_committed:
        keyspace.commit()
    else:
        keyspace.abandon_tick("ERR test")
        with pytest.raises(TickAbandoned):
            keyspace.commit()
    staging.close()
    new, old = ((None, 0), (b"new", 1), POSITION), ((b"old", 1), (None, 0), None)
    assert state_of(keyspace) == state_of(opened(store)) == (new if is_committed else old)


def test_a_repair_that_has_lost_keys_deletes_the_position() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    keyspace.numbered.set_position(POSITION)
    keyspace.commit()
    announce_loss(store, {})  # type: ignore[arg-type] # it has the methods of a store
    assert opened(store).numbered.position is None
