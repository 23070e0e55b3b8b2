"""Pages of mapped files that cannot be read, in processes of their own."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

PROGRAM = """
import gc, os, sys, threading
from storage.os_files import OsFileSystem

files = OsFileSystem(sys.argv[1])
name, is_unlinked = sys.argv[2], len(sys.argv) > 3
file = files.create(name)
file.append(b"x" * (4 << 20))
data = files.map(name)
file.truncate(5000)
if is_unlinked:
    files.unlink(name)
gc.set_threshold(1)

def read(first):
    for start in range(first, len(data), 64 << 10):
        part = data[start : start + 9000]
        assert len(part) == 9000 and not part[8192:].strip(bytes(1)), start

threads = [threading.Thread(target=read, args=(first << 13,)) for first in range(4)]
for thread in threads:
    thread.start()
read(32 << 10)
for thread in threads:
    thread.join()
assert data[:5000] == b"x" * 5000
print("alive")
"""


def run(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    """Run the program on a file."""
    return subprocess.run(
        [sys.executable, "-c", PROGRAM, *arguments], capture_output=True, check=False
    )


@pytest.mark.parametrize(
    "arguments",
    [
        ("table_0000000001.sst",),
        ("table_0000000001.sst", "unlinked"),
        ("segment_0000000001.wal",),
        ("segment_0000000001.wal.tmp",),
    ],
)
def test_unreadable_pages_read_as_zeros(tmp_path: object, arguments: tuple[str, ...]) -> None:
    finished = run(str(tmp_path), *arguments)
    assert finished.stdout == b"alive\n", finished


def test_the_handler_does_not_need_a_descriptor_at_the_first_map(tmp_path: object) -> None:
    exhaust = """
import contextlib, resource
lock, limits = files.lock("LOCK"), resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
with contextlib.suppress(OSError):
    files.map(name)
resource.setrlimit(resource.RLIMIT_NOFILE, limits)
"""
    program = PROGRAM.replace("data = files.map", exhaust + "data = files.map")
    command = [sys.executable, "-c", program, str(tmp_path), "table_0000000001.sst"]
    assert subprocess.run(command, capture_output=True, check=False).stdout == b"alive\n"


def test_other_files_end_the_process(tmp_path: object) -> None:
    assert run(str(tmp_path), "MANIFEST_0000000001").returncode == -7


def test_a_python_without_ctypes_can_map_files(tmp_path: object) -> None:
    program = """
import sys
sys.modules["_ctypes"] = None
from storage.os_files import OsFileSystem
files = OsFileSystem(sys.argv[1])
for name in "ab":
    files.create(name).append(b"x")
    assert files.map(name)[:] == b"x"
"""
    finished = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path)], capture_output=True, text=True, check=True
    )
    assert finished.stderr.count("unreadable page") == 1
