from pathlib import Path

import pytest
import trio

from meridian_resp.session.registry import Flag
from storage import StorageError
from tests.harness.command_runner import START_MS
from tests.harness.fake_server import ServerRunner


def test_save_waits_for_the_flush() -> None:
    runner = ServerRunner()
    work = runner.later("save").work
    assert runner.fake.flushes == 0
    assert trio.run(work) == b"+OK\r\n"
    assert runner.fake.flushes == 1
    runner.fake.flush_failure = StorageError("disk gone")
    with pytest.raises(StorageError, match="disk gone"):
        trio.run(runner.later("save").work)


def test_one_save_at_a_time() -> None:
    runner = ServerRunner()
    assert runner.run("bgsave") == b"+Background saving started\r\n"
    refused = b"-ERR Background save already in progress\r\n"
    assert runner.run("bgsave SCHEDULE") == refused
    assert runner.run("save") == refused


@pytest.mark.parametrize("name", ["dump.rdb", "appendonlydir", "appendonly.aof"])
def test_files_of_redis_are_not_taken_for_a_dump(name: str, tmp_path: Path) -> None:
    runner = ServerRunner()
    runner.settings.dir = str(tmp_path)
    (tmp_path / name).touch()
    for command in ("save", "bgsave"):
        reply = runner.run(command)
        assert reply.startswith(b"-ERR Meridian writes no RDB file")
        assert name.encode() in reply
    (tmp_path / name).unlink()
    assert runner.run("bgsave") == b"+Background saving started\r\n"


def test_bgsave_accepts_only_schedule() -> None:
    runner = ServerRunner()
    assert runner.run("bgsave foo") == b"-ERR syntax error\r\n"
    assert runner.run("bgsave schedule x") == b"-ERR syntax error\r\n"
    assert runner.run("bgsave schedule") == b"+Background saving started\r\n"


def test_bgrewriteaof_starts_the_same_flush() -> None:
    runner = ServerRunner()
    assert runner.run("bgrewriteaof") == b"+Background append only file rewriting started\r\n"
    assert b"aof_rewrite_in_progress:1" in runner.run("info persistence")
    assert b"already in progress" in runner.run("bgrewriteaof")


def test_lastsave() -> None:
    assert ServerRunner().run("lastsave") == b":%d\r\n" % (START_MS // 1000 - 60)


def test_shutdown_does_not_answer() -> None:
    runner = ServerRunner()
    for words in ("", " nosave", " SAVE", " save now force", " now"):
        assert runner.later("shutdown" + words).is_wait
    assert runner.fake.shutdowns == 5


@pytest.mark.parametrize("words", ["foo", "save nosave", "abort now", "save foo"])
def test_shutdown_refuses_words_that_contradict(words: str) -> None:
    runner = ServerRunner()
    assert runner.run(f"shutdown {words}") == b"-ERR syntax error\r\n"
    assert runner.run("shutdown abort") == b"-ERR No shutdown in progress.\r\n"
    assert runner.fake.shutdowns == 0


def test_commands_that_wait_say_so() -> None:
    table = ServerRunner().commands
    save = table.by_name["save"]
    assert Flag.NO_MULTI in save.flags
    assert Flag.LONG in save.flags
    assert Flag.NO_MULTI in table.by_name["shutdown"].flags
