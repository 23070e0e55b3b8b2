"""Tests of WATCH's bookkeeping."""

import pytest

from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.watches import key_version
from tests.harness.command_runner import CommandRunner
from tests.harness.memory_store import MemoryStore

NOW_MS = 1_700_000_000_000


class Client:
    def __init__(self) -> None:
        self.watched: set[tuple[int, bytes]] = set()
        self.watch_dirty = False


@pytest.fixture
def keyspace() -> Keyspace:
    """Three databases; key `k` of database 0 exists."""
    made = Keyspace(MemoryStore(), {}, databases=3, cache_bytes_max=1 << 30)
    made.open(NOW_MS)
    write(made, 0, b"k")
    return made


def write(keyspace: Keyspace, index: int, key: bytes, expire_at_ms: int = 0) -> None:
    """SET a key."""
    keyspace.effects.put_string(keyspace.databases[index], key, b"v", expire_at_ms)
    keyspace.apply()


def watching(keyspace: Keyspace, index: int, *keys: bytes) -> Client:
    """A client that watches keys of a database."""
    client = Client()
    for key in keys:
        keyspace.watches.watch(client, keyspace.databases[index], key)
    return client


def test_a_write_to_a_watched_key_is_noticed(keyspace: Keyspace) -> None:
    clients = [watching(keyspace, 0, b"k", b"l"), watching(keyspace, 0, b"k")]
    others = [watching(keyspace, 1, b"k"), watching(keyspace, 0, b"m")]
    write(keyspace, 0, b"k")
    assert [client.watch_dirty for client in clients + others] == [True, True, False, False]
    assert [client.watched for client in clients] == [set(), set()]
    assert len(keyspace.watches) == 2


def test_deletion_and_expiry_are_changes(keyspace: Keyspace) -> None:
    absent, present = watching(keyspace, 0, b"none"), watching(keyspace, 0, b"k")
    keyspace.effects.delete(keyspace.databases[0], b"none")
    keyspace.apply()
    keyspace.effects.delete(keyspace.databases[0], b"k")
    keyspace.apply()
    assert (absent.watch_dirty, present.watch_dirty) == (False, True)


def test_there_is_no_observer_without_watches(keyspace: Keyspace) -> None:
    assert keyspace.state.observers is None
    client = watching(keyspace, 0, b"k", b"k", b"l")
    assert keyspace.state.observers == (keyspace.watches,)
    keyspace.watches.forget(client)
    assert keyspace.state.observers is None
    assert (client.watched, len(keyspace.watches)) == (set(), 0)
    write(keyspace, 0, b"k")
    assert not client.watch_dirty


def test_expired_but_not_deleted_counts_as_changed(keyspace: Keyspace) -> None:
    write(keyspace, 0, b"e", NOW_MS + 10)
    client = watching(keyspace, 0, b"k", b"e", b"none")
    assert not keyspace.watches.has_expired(client)
    keyspace.set_time(NOW_MS + 10)
    assert keyspace.watches.has_expired(client)


def test_flushing_touches_the_keys_that_were_there(keyspace: Keyspace) -> None:
    present, absent = watching(keyspace, 0, b"k"), watching(keyspace, 0, b"none")
    elsewhere = watching(keyspace, 1, b"k")
    keyspace.flush(keyspace.databases[0])
    dirty = [client.watch_dirty for client in (present, absent, elsewhere)]
    assert dirty == [True, False, False]


def test_swapping_touches_what_was_or_will_be_there(keyspace: Keyspace) -> None:
    gone, come = watching(keyspace, 0, b"k"), watching(keyspace, 1, b"k")
    absent, elsewhere = watching(keyspace, 0, b"none"), watching(keyspace, 2, b"k")
    keyspace.numbered.swap(keyspace.databases[0], keyspace.databases[1])
    dirty = [client.watch_dirty for client in (gone, come, absent, elsewhere)]
    assert dirty == [True, True, False, False]


def test_swapping_while_the_last_watch_is_removed(keyspace: Keyspace) -> None:
    client = watching(keyspace, 0, b"k")
    keyspace.numbered.swap(keyspace.databases[0], keyspace.databases[1])
    assert client.watch_dirty
    assert keyspace.state.observers is None


def stale(keyspace: Keyspace, index: int, key: bytes) -> None:
    """A key whose time is over and that nothing has deleted."""
    write(keyspace, index, key, keyspace.state.now_ms + 1)
    keyspace.commit()
    keyspace.set_time(keyspace.state.now_ms + 2)


def swap(keyspace: Keyspace) -> None:
    """SWAPDB 0 1."""
    keyspace.numbered.swap(keyspace.databases[0], keyspace.databases[1])
    keyspace.commit()


def is_dirty(keyspace: Keyspace, client: Client) -> bool:
    return client.watch_dirty or keyspace.watches.has_expired(client)


def test_swapping_in_an_expired_key_is_no_change(keyspace: Keyspace) -> None:
    stale(keyspace, 1, b"x")
    client = watching(keyspace, 0, b"x")
    swap(keyspace)
    assert not is_dirty(keyspace, client)
    assert keyspace.databases[0].get(b"x") is None
    keyspace.apply()
    assert not is_dirty(keyspace, client)
    write(keyspace, 0, b"x")
    assert is_dirty(keyspace, client)


def test_an_expired_key_may_be_replaced_by_another_one_or_by_none(keyspace: Keyspace) -> None:
    stale(keyspace, 0, b"x")
    stale(keyspace, 1, b"x")
    stale(keyspace, 0, b"y")
    client = watching(keyspace, 0, b"x", b"y")
    assert not is_dirty(keyspace, client)
    swap(keyspace)
    assert not is_dirty(keyspace, client)
    swap(keyspace)
    assert not is_dirty(keyspace, client)


@pytest.mark.parametrize("is_stale", [False, True])
def test_a_living_key_that_comes_with_another_database_is_a_change(
    keyspace: Keyspace, is_stale: bool
) -> None:
    if is_stale:
        stale(keyspace, 0, b"x")
    write(keyspace, 1, b"x")
    client = watching(keyspace, 0, b"x")
    swap(keyspace)
    assert is_dirty(keyspace, client)


def test_forgetting_watches_forgets_what_was_expired(keyspace: Keyspace) -> None:
    stale(keyspace, 0, b"x")
    client = watching(keyspace, 0, b"x")
    keyspace.watches.forget(client)
    assert not keyspace.watches._stale
    write(keyspace, 0, b"x", keyspace.state.now_ms + 5)
    keyspace.watches.watch(client, keyspace.databases[0], b"x")
    keyspace.set_time(keyspace.state.now_ms + 9)
    assert is_dirty(keyspace, client)


def test_every_change_gives_a_greater_version() -> None:
    for commits in (True, False):
        runner = CommandRunner()
        runner.commits = commits
        database = runner.keyspace.databases[0]
        versions = [key_version(database, b"a")]
        assert versions == [0]
        for command in ("set a 1", "append a 2", "expire a 100", "persist a", "del a", "set a 1"):
            runner.run(command)
            versions.append(key_version(database, b"a"))
        assert versions == sorted(set(versions))
        assert key_version(database, b"aa") == 0


def test_reading_changes_no_version() -> None:
    runner = CommandRunner()
    runner.run("set a 1")
    before = key_version(runner.database, b"a")
    runner.run("get a")
    runner.run("set b 1")
    runner.run("del c")
    assert key_version(runner.database, b"a") == before


def test_an_expired_key_is_deleted_before_it_is_read() -> None:
    runner = CommandRunner()
    runner.run("set a 1 px 5")
    runner.run("set b 1")
    alive = runner.keyspace.look_up_versions(runner.database, [b"a", b"b"])
    runner.pass_ms(6)
    found = runner.keyspace.look_up_versions(runner.database, [b"a", b"b"])
    assert found[0] > alive[0] and found[1] == alive[1]
    runner.keyspace.commit()
    runner.run("get a")
    assert runner.keyspace.look_up_versions(runner.database, [b"a", b"b"]) == found
