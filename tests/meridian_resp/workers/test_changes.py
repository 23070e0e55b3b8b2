"""All workers get the changes of settings and users in one order, also if one of them is slow."""

import subprocess
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from msgspec.structs import replace

from meridian_resp.config.loading import load
from meridian_resp.protocol.replies import OK
from meridian_resp.workers import main_process
from meridian_resp.workers.channel import Result, Results, Run, Start, State, pack_settings
from meridian_resp.workers.main_process import MainProcess, _Call, _Worker
from meridian_resp.workers.shared_commands import KILLS


class SlowWorker:
    """Answers when the test says so."""

    def __init__(self, number: int) -> None:
        self.number, self.channel = number, self
        self.calls: list[_Call] = []
        self.results: list[Results] = []

    def ask(self, run: Run) -> _Call:
        self.calls.append(_Call(run))
        return self.calls[-1]

    def send(self, results: Results) -> None:
        self.results.append(results)

    def answer(self, settings: bytes = b"") -> None:
        call = self.calls[-1]
        call.result = Result(call.run.call, OK, settings)
        call.done.set()


async def test_a_change_that_its_worker_runs_late_reaches_the_others_before_any_later_one(
    autojump_clock: object,
) -> None:
    settings = load(["--workers", "2"])
    main, change = MainProcess(settings, [], ""), Run(1, "config|set", [], 1, 5, is_change=True)
    workers: Any = {number: SlowWorker(number) for number in (1, 2)}
    main._running = workers
    async with trio.open_nursery() as nursery:
        for worker in workers.values():
            nursery.start_soon(main._run_on_all, worker, change)
            await trio.sleep(10)
        assert not workers[2].calls
        assert workers[2].results[0].replies[2].startswith(b"-TRYAGAIN")
        workers[1].answer(pack_settings(settings))
        await trio.sleep(1)
        workers[2].answer()
    assert workers[1].results[0].replies == {1: OK, 2: OK}


async def test_the_settings_of_a_worker_that_has_refused_a_change_are_not_used(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It may answer a later change before the signal ends it."""
    monkeypatch.setattr(subprocess, "Popen", Mock())
    channel = Mock()
    monkeypatch.setattr(main_process, "Channel", channel)
    worker = _Worker(Start("", 1, 1, 1, b"", [], b""))
    change = Run(1, "config|set", [], 1, 5, is_change=True)
    worker.ask(change)
    later = worker.ask(replace(change, call=2, is_first=True))
    worker.on_result(Result(1, b"-ERR refused\r\n"))
    worker.on_result(Result(2, OK, b"settings without the first change"))
    worker.close()
    channel.call_args.args[0].close()
    assert later.done.is_set() and later.result is None


@pytest.mark.parametrize("name", KILLS)
async def test_a_kill_reaches_a_busy_worker_with_many_unanswered_commands(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """Some clients send INFO on each connection. Kills are limited too: the worker may hang."""
    monkeypatch.setattr(subprocess, "Popen", Mock())
    channel = Mock()
    monkeypatch.setattr(main_process, "Channel", channel)
    worker = _Worker(Start("", 1, 1, 1, b"", [], b""))
    worker.state = State.READY
    for number in range(10_000):
        worker.ask(Run(number, "info" if number < 5000 else name, [], 1, 5, is_change=False))
    worker.close()
    channel.call_args.args[0].close()
    sent = [call.args[0].name for call in channel.return_value.send.call_args_list[1:]]
    assert 0 < sent.count(name) < 5000


async def test_a_restarted_worker_gets_the_clients_while_all_ready_ones_are_silent(
    autojump_clock: object,
) -> None:
    """It does not become ready while the partitions of the silent worker are not served."""
    main = MainProcess(load(["--workers", "2"]), [], "")
    await trio.sleep(60)
    silent = Mock(state=State.READY, reported_s=trio.current_time() - 10)
    restarted = Mock(state=State.LISTENING, reported_s=trio.current_time())
    main._running = {1: silent, 2: restarted}
    assert main._pass_on(Mock(), is_tls=False)
    assert (silent.take.call_count, restarted.take.call_count) == (0, 1)
    silent.reported_s = trio.current_time()
    assert main._pass_on(Mock(), is_tls=False) and main._pass_on(Mock(), is_tls=False)
    assert (silent.take.call_count, restarted.take.call_count) == (2, 1)
