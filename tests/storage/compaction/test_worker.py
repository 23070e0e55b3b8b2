"""The worker process, seen over its pipes; and its throttle."""

import os
import subprocess
import sys

import pytest
from attrs import evolve

from storage.compaction.frames import (
    HEAD_BYTES,
    Kind,
    decode_error,
    decode_head,
    encode_message,
)
from storage.compaction.job import FlushJob, SegmentInput, decode_result, encode_job
from storage.compaction.pool import GREETING, worker_command
from storage.compaction.shares import WHOLE_PERCENT, Shares
from storage.compaction.worker import (
    BURST_S,
    LONG_BURST_PERCENT_MAX,
    LONG_BURST_S,
    Pace,
    run_job,
)
from storage.errors import CorruptionError, WorkerError
from storage.options import TableOptions
from storage.os_files import OsFileSystem
from storage.records import WriteBatch, encode_string
from tests.harness.segments import write_segment

pytestmark = pytest.mark.process


@pytest.fixture
def worker():
    """A worker process, ended by the end of its stdin."""
    process = subprocess.Popen(worker_command(), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    with process:
        assert process.stdout.read(len(GREETING)) == GREETING
        yield process
        process.stdin.close()
        assert process.wait(timeout=30) == 0


def ask(process, body):
    """Send a job's bytes; return (kind, body) of the answer."""
    process.stdin.write(encode_message(Kind.JOB, body))
    process.stdin.flush()
    length, kind, _ = decode_head(process.stdout.read(HEAD_BYTES))
    return kind, process.stdout.read(length)


def flush_job(directory, count=3):
    """A flush of that many records."""
    files, batch = OsFileSystem(str(directory)), WriteBatch()
    for number in range(count):
        batch.put(b"k%05d" % number, encode_string(number, b"v"))
    limit = write_segment(files, 1, [batch])
    return FlushJob(str(directory), (SegmentInput(1, limit),), 2, TableOptions())


def test_one_worker_reports_results_and_errors_of_many_jobs(worker, tmp_path):
    job = flush_job(tmp_path)
    kind, body = ask(worker, encode_job(job))
    assert kind is Kind.RESULT
    result = decode_result(body)
    assert result.tables[0].entries == 3
    assert result.duration_s > 0

    damaged = FlushJob(str(tmp_path), (SegmentInput(1, 1 << 40),), 3, TableOptions())
    error = decode_error(*ask(worker, encode_job(damaged)), "flush")
    assert isinstance(error, CorruptionError)

    missing = FlushJob(str(tmp_path), (SegmentInput(9),), 3, TableOptions())
    error = decode_error(*ask(worker, encode_job(missing)), "flush")
    assert isinstance(error, FileNotFoundError)

    error = decode_error(*ask(worker, b"\x07nonsense"), "flush")
    assert isinstance(error, CorruptionError)

    # A path with a zero byte is refused by Python itself, not by the system.
    odd = FlushJob("\0", (), 3, TableOptions())
    error = decode_error(*ask(worker, encode_job(odd)), "flush")
    assert isinstance(error, WorkerError) and "ValueError" in error.detail


def test_only_modules_of_this_process_are_imported(tmp_path):
    names = ("storage", "attrs", "crc32c", "zstandard", "struct", "sitecustomize", "usercustomize")
    for name in names:
        (tmp_path / f"{name}.py").write_text("open('imported', 'w').close()\nraise SystemExit")
    finished = subprocess.run(
        worker_command(),
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": f":{tmp_path}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=True,
    )
    assert finished.stdout == GREETING, finished.stderr
    assert not (tmp_path / "imported").exists()


@pytest.mark.parametrize("mode", ["0", "1"])
def test_it_encodes_paths_like_its_parent(mode):
    """Otherwise it would not find a data directory whose name is not ASCII."""
    show = "import sys; print(sys.getfilesystemencoding(), sys.flags.utf8_mode, flush=True)"
    code = f"""{show}
import subprocess
from storage.compaction.pool import worker_command
subprocess.run([*worker_command()[:-2], {show!r}])"""
    environment = {**os.environ, "LC_ALL": "C", "PYTHONUTF8": mode}
    parent, worker = subprocess.run(
        [sys.executable, "-c", code], env=environment, capture_output=True, check=True
    ).stdout.splitlines()
    assert worker == parent


def test_it_loads_little():
    """A worker loads neither the event loop nor the engine, so that it starts quickly."""
    code = "import sys, storage.compaction.worker; print(' '.join(sys.modules))"
    loaded = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    ).stdout.split()
    assert "storage.compaction.merge" in loaded
    assert {"trio", "storage.engine", "hiredis", "asyncio"}.isdisjoint(loaded)


def test_run_job_waits_between_slices(tmp_path):
    waits = []
    result = run_job(flush_job(tmp_path, 5000), Shares(), waits.append)
    assert len(waits) >= 4 and set(waits) == {0.0}
    assert result.tables[0].entries == 5000

    class Gone(Exception):
        pass

    def gone(seconds):
        raise Gone

    with pytest.raises(Gone):
        run_job(flush_job(tmp_path / "other", 5000), Shares(), gone)
    assert OsFileSystem(str(tmp_path / "other")).names() == ["segment_0000000001.wal"]


def test_a_job_sleeps_between_bursts_to_keep_to_its_share(tmp_path):
    job = flush_job(tmp_path, 20_000)
    naps = []
    shares = Shares()
    shares.set(33, 33)
    result = run_job(job, shares, lambda seconds: None, naps.append)
    assert len(naps) > 10
    assert min(naps) > 0.0
    assert result.tables[0].entries == 20_000
    shares.set(WHOLE_PERCENT, 1)
    run_job(evolve(job, output_number=3), shares, lambda seconds: None, pytest.fail)


def test_a_job_reads_its_share_again_while_it_runs(tmp_path):
    naps = []
    shares = Shares()
    shares.set(33, 33)

    def nap(seconds):
        naps.append(seconds)
        if len(naps) == 5:
            shares.set(WHOLE_PERCENT, 33)

    run_job(flush_job(tmp_path, 20_000), shares, lambda seconds: None, nap)
    assert len(naps) == 5


class Core:
    """A simulated core with a wall clock and a CPU clock."""

    def __init__(self, percent):
        self.cpu_s, self.now_s = 5.0, 100.0
        self.percent = percent
        self.pace = Pace(lambda: self.percent, self.cpu_s, self.now_s)

    def work(self, seconds, waiting=0.0):
        """Simulates work and time taken by other processes; returns the following sleep."""
        self.cpu_s += seconds
        self.now_s += seconds + waiting
        nap_s = self.pace.nap_s(self.cpu_s, lambda: self.now_s)
        self.now_s += nap_s
        return nap_s


def test_a_job_with_a_full_share_never_sleeps():
    assert Core(WHOLE_PERCENT).work(5.0) == 0.0
    core = Core(25)
    assert core.work(BURST_S / 2) == 0.0
    assert core.work(BURST_S) == pytest.approx(4.5 * BURST_S)
    assert core.work(BURST_S / 2) == 0.0


def test_a_small_share_is_taken_in_long_bursts():
    core = Core(LONG_BURST_PERCENT_MAX)
    assert core.work(LONG_BURST_S / 2) == 0.0
    assert core.work(LONG_BURST_S / 2 + 1e-9) > LONG_BURST_S


def test_a_long_slice_is_followed_by_a_short_nap():
    assert Core(1).work(1.0) == 0.2


def test_waiting_for_the_core_counts_as_sleep():
    core = Core(25)
    began_s, began_cpu_s = core.now_s, core.cpu_s
    naps = [core.work(2 * BURST_S, waiting=2 * BURST_S) for _ in range(100)]
    assert (core.cpu_s - began_cpu_s) / (core.now_s - began_s) == pytest.approx(0.25, rel=0.05)
    assert min(naps) > 0.0
    late = Core(25)
    assert late.work(2 * BURST_S, waiting=1.0) == pytest.approx(0.0005)


def test_long_slices_do_not_add_up_to_a_long_sleep():
    core = Core(2)
    for _ in range(60):
        core.work(0.01)
    core.percent = 60
    naps = [core.work(2 * BURST_S) for _ in range(20)]
    assert sum(naps) < 0.25
