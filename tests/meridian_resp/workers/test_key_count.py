"""DBSIZE and INFO on the shared port. Workers count one by one, while partitions may move."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from meridian_resp.config.loading import load
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import bulk, encode, integer
from meridian_resp.workers.channel import Result, Results, Run
from meridian_resp.workers.directories import mark
from meridian_resp.workers.main_process import MainProcess, _Call
from meridian_resp.workers.shared_commands import RULES
from storage.os_files import directory_id_of

INFO = "# Server\r\nrun_id:a\r\n\r\n# Keyspace\r\ndb0:keys=%d\r\n"


class CountingWorker:
    """Has one key per slot. It leads other slots at each call, and then keeps the last ones."""

    is_estimate = False

    def __init__(self, number: int, slots: Iterable[range], wanted: int) -> None:
        self.number, self.channel = number, self
        self._slots, self._wanted = list(slots), wanted

    def ask(self, run: Run) -> _Call:
        slots = self._slots.pop(0) if self._slots[1:] else self._slots[0]
        reply = bulk(INFO.encode() % len(slots)) if run.name == "info" else integer(len(slots))
        led = " ".join(map(str, slots))
        call = _Call(run, result=Result(run.call, reply, b"", led, self._wanted, self.is_estimate))
        call.done.set()
        return call

    def send(self, results: Results) -> None:
        self.results = results


async def ask(name: str, wanted: int, *slots: list[range], is_estimate: bool = False) -> bytes:
    main, rule = MainProcess(load(["--workers", "2"]), [], ""), RULES[name]
    workers: Any = {n: CountingWorker(n, one, wanted) for n, one in enumerate(slots, 1)}
    workers[2].is_estimate = is_estimate
    main._running = workers
    await main._run_on_all(workers[1], Run(1, name, [], 1, rule.timeout_s, is_change=False))
    return encode(rule.reply(workers[1].results), 2)


@pytest.mark.parametrize(
    ("first", "second", "wanted"),
    [
        ([range(10)], [range(10, 20)], 20),
        ([range(20)], [range(0)], 20),
        ([range(10)], [range(50, 60)], 0),
        ([range(10)], [range(15, 20)] * 5 + [range(10, 20)], 20),
        ([range(15), range(10)], [range(10, 20)], 20),
    ],
    ids=["halves", "all on one", "other machines", "missing at first", "twice at first"],
)
async def test_keys_are_added_up(
    first: list[range], second: list[range], wanted: int, autojump_clock: object
) -> None:
    assert await ask("dbsize", wanted, first, second) == integer(20)
    information = await ask("info", wanted, first, second)
    assert b"db0:keys=20\r" in information and b"meridian_keyspace_exact:1" in information


@pytest.mark.parametrize(
    ("first", "second"),
    [(range(10), range(10, 15)), (range(15), range(10, 20)), (range(10), range(5, 15))],
    ids=["missing", "twice", "as many missing as twice"],
)
async def test_each_slot_must_be_counted_once(
    first: range, second: range, autojump_clock: object
) -> None:
    with pytest.raises(CommandError, match="TRYAGAIN"):
        await ask("dbsize", 20, [first], [second])
    assert b"meridian_keyspace_exact:0" in await ask("info", 20, [first], [second])


async def test_an_estimate_is_given_but_not_called_exact(autojump_clock: object) -> None:
    halves = [range(10)], [range(10, 20)]
    assert await ask("dbsize", 20, *halves, is_estimate=True) == integer(20)
    assert b"meridian_keyspace_exact:0" in await ask("info", 20, *halves, is_estimate=True)


async def test_a_worker_that_has_left_is_not_missed_while_it_starts(tmp_path: Path) -> None:
    mark(str(tmp_path), 2, is_retired=True)
    settings = load(["--workers", "2", "--dir", str(tmp_path)])
    main = MainProcess(settings, [], directory_id_of(settings.dir))
    workers: Any = {n: CountingWorker(n, [range(20)], 20) for n in (1, 2)}
    main._running, run = {1: workers[1]}, Run(1, "dbsize", [], 1, 5, is_change=False)
    await main._run_on_all(workers[1], run)
    assert RULES["dbsize"].reply(workers[1].results) == integer(20)
    main._mark(workers[2], is_retired=False)  # it has joined again, with an empty directory
    await main._run_on_all(workers[1], run)
    with pytest.raises(CommandError, match="worker-2 is not running"):
        RULES["dbsize"].reply(workers[1].results)


@pytest.mark.parametrize(
    "name",
    [
        "meridian_wal_archive_waiting",
        "meridian_wal_unsynced_bytes",
        "meridian_flush_failures",
        "meridian_compaction_failures",
        "meridian_table_bytes",
        "meridian_object_cache_bytes",
    ],
)
def test_info_covers_the_storage_of_all_workers(name: str) -> None:
    replies = {n: bulk(f"# Persistence\r\n{name}:{n}\r\n".encode()) for n in (1, 2)}
    assert f"{name}:3\r".encode() in encode(RULES["info"].reply(Results(0, replies)), 2)


def test_info_adds_up_an_error_code_that_ends_like_a_size() -> None:
    replies = {n: bulk(b"# Errorstats\r\nerrorstat_not_human:count=%d\r\n" % n) for n in (1, 2)}
    assert b"not_human:count=3\r" in encode(RULES["info"].reply(Results(0, replies)), 2)
