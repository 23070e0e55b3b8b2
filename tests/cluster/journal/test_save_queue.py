"""The save queue and the writer: order, shared fsyncs and retries."""

import errno
from random import Random

import pytest
import trio

from cluster.journal.records import Record, RecordKind
from cluster.journal.save_queue import SaveQueue, Write
from cluster.journal.state_directory import open_state
from cluster.journal.writer import JournalWriter
from storage.blocking import run_inline
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile

A, B, C = (Record(RecordKind.GROUPS, payload) for payload in (b"a", b"b", b"c"))


def test_actions_run_in_order_when_the_records_before_them_are_durable() -> None:
    queue, done = SaveQueue(), []
    queue.when_durable(lambda now: done.append("nothing"), 0.0)
    queue.add([A], lambda now: done.append("a"))
    write = queue.next_write()
    queue.when_durable(lambda now: done.append("after a"), 0.0)
    queue.add([B], lambda now: done.append("b"))
    assert done == ["nothing"]
    queue.complete(write, 0.0)
    assert done == ["nothing", "a", "after a"]
    assert queue.next_write().records == (B,)


def test_a_rewrite_replaces_earlier_records_but_not_their_actions() -> None:
    queue, done = SaveQueue(), []
    queue.add([A], done.append)
    assert queue.needs_rewrite(10)
    queue.rewrite([B])
    queue.add([C])
    assert not queue.needs_rewrite(10)
    write = queue.next_write()
    queue.complete(write, 5.0)
    assert (write.records, write.is_rewrite, done, queue.queued_bytes) == ((B, C), True, [5.0], 0)


async def test_failed_writes_pause_longer_each_time_and_lose_nothing(
    autojump_clock: trio.testing.MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    files = CrashableFileSystem()
    writer = JournalWriter(open_state(files, Random(1)).journal, files, run_inline)
    assert await writer.write(Write((A,), False, 1))
    files.on_call = fault = FailWhile(errno.EIO, lambda called, name: called == "sync")
    for _ in range(8):
        assert not await writer.write(Write((B,), False, 1))
    assert trio.current_time() == pytest.approx(6.3 + 2 * 5.0)
    assert writer.statistics(1).is_failing
    fault.active = False
    assert await writer.write(Write((B, C), False, 2))
    after_crash = open_state(files.crash_clone(Random(1), "dropped"), Random(2))
    assert after_crash.records[:-1] == (A, B, C)
    assert [entry.levelname for entry in caplog.records] == ["ERROR", "WARNING"]
    assert "Make room" in caplog.text


def test_a_rewrite_without_records_is_written() -> None:
    queue = SaveQueue()
    queue.add([A])
    write = queue.next_write()
    queue.rewrite([])
    queue.complete(write, 0.0)
    assert queue.next_write() == Write((), True, 1)
