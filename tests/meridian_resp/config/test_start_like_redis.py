"""Command lines and files beside a real redis-server 7: the same ones start, with the same values.

They have the features of images, compose files and charts that use Redis.
"""

import contextlib
import shutil
import subprocess
from pathlib import Path

import pytest

from meridian_resp.config.command_line import parse_command_line
from meridian_resp.config.errors import StartError
from meridian_resp.config.loading import load_command_line
from tests.harness.server_process import Wire
from tests.harness.simulated_server import request

pytestmark = [pytest.mark.redis, pytest.mark.process]

NAMES = ("save", "maxmemory", "maxmemory-policy", "loglevel", "requirepass", "bind", "hz",
         "client-output-buffer-limit", "maxclients", "timeout", "databases")  # fmt: skip

#: Those of all cases.
PASSWORDS = ("--x", '"a b"', "a", "it's")

COMMAND_LINES = [
    ["--save", "60", "1", "--loglevel", "warning"],
    ["--loglevel warning"],
    ["--maxmemory 128mb", "--maxmemory-policy volatile-lfu", '--save ""'],
    ["--save", "900 1 300 10"],
    ["--save", "--maxclients", "50"],
    ["--appendonly", "yes", "--save"],
    ["--save", "", "--appendonly", "no"],
    ["--SAVE", "60 1", "--Hz 20"],
    ["--requirepass", "--x", "--hz", "11"],
    ["--requirepass", ""],
    ["--requirepass", '"a b"', "--save 60 1", "300 10"],
    ["--client-output-buffer-limit", "normal 1mb 1kb 5 pubsub 0 0 0"],
    ["--bind 127.0.0.1", "-::1"],
    ["--notify-keyspace-events", "", "--masterauth", "x"],
    ["--user", "default", "on", ">a", "~*", "&*", "+@all"],
    ["--hz"],
    ["--hz", "--maxmemory", "1mb"],
    ["--hz 11 --maxmemory 1mb"],
    ["--save", "60 1", "300 10"],
    ["--save", "60"],
    ["--", "x"],
    ["--prot", "1"],
    ['--requirepass "x'],
]

FILES = [
    "maxmemory 0\nmaxmemory-policy volatile-lru\n",
    'save ""\n# メモリ\r\n  DATABASES   4\t\r\nloglevel "warning"\n',
    "save 900 1\nsave 300 10\nslave-read-only yes\nhash-max-ziplist-entries 5\n",
    'save 900 1\nsave ""\nsave "60 2"\n',
    "requirepass 'it\\'s'\nrename-command FLUSHALL \"\"\nrename-command KEYS K\n",
    "latency-tracking-info-percentiles 50 99 99.9\nuser default on nopass ~* &* +@all\n",
    "include common*.conf\ninclude /none*.conf\ntimeout 700\n",
    "maxclients 10 # comment\n",
    "requirepass=secret\n",
    "requirepas secret\n",
    'requirepass "secret\n',
    "include none.conf\n",
    "\ufeffmaxclients 10 10\n",
]


def values_of_redis(home: Path, arguments: list[str]) -> dict[str, str] | None:
    """The options of a redis-server that is started like this; None if it does not start."""
    program = shutil.which("redis-server")
    if program is None:
        pytest.skip("redis-server is not installed")
    path = home / "socket"
    added = ["--port", "0", "--unixsocket", str(path), "--daemonize", "no"]
    first = [word for word in arguments[:1] if not word.startswith("-")]
    command = [program, *first, *added, *arguments[len(first) :]]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=home) as process:
        try:
            wire = connect(process, path)
            if wire is None:
                return None
            with wire:
                for password in PASSWORDS:
                    wire.ask(request("AUTH", password))
                count = int(wire.ask(f"CONFIG GET {' '.join(NAMES)}")[1:])
                words = [wire.reply().decode() for _ in range(count)]
                return dict(zip(words[::2], words[1::2], strict=True))
        finally:
            process.kill()


def connect(process: subprocess.Popen[bytes], path: Path) -> Wire | None:
    """Connect once the server listens; None if it ends before."""
    while True:
        with contextlib.suppress(FileNotFoundError, ConnectionRefusedError):
            return Wire(str(path))
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(0.01)
            return None


def values_of_meridian(arguments: list[str]) -> dict[str, str] | None:
    """The same for Meridian."""
    try:
        settings = load_command_line(parse_command_line(arguments), like_redis=True)
    except StartError:
        return None
    return {name: (settings.shown(name.encode()) or b"").decode() for name in NAMES}


def assert_equal(home: Path, arguments: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Both start with the same values, or neither does."""
    monkeypatch.chdir(home)
    expected, found = values_of_redis(home, arguments), values_of_meridian(arguments)
    if expected is not None and expected["save"] == "3600 1 300 100 60 10000":
        expected["save"] = ""  # the default of Redis, which Meridian does not have
    assert found == expected


@pytest.mark.parametrize("arguments", COMMAND_LINES, ids=" ".join)
def test_command_lines(
    tmp_path: Path, arguments: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Words are assigned to options in the same way."""
    assert_equal(tmp_path, arguments, monkeypatch)


@pytest.mark.parametrize("text", FILES)
def test_files(tmp_path: Path, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Lines are read in the same way, and included files too."""
    (tmp_path / "common.conf").write_text("maxclients 77\ntimeout 100\n")
    (tmp_path / "redis.conf").write_text(text, encoding="utf-8")
    assert_equal(tmp_path, ["redis.conf"], monkeypatch)
