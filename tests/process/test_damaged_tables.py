"""A server whose tables are damaged by another process while it reads, writes and merges them."""

import re
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from storage.errors import CorruptionError
from tests.harness.damage import DAMAGES, damage_table
from tests.harness.server_process import Wire, running

pytestmark = pytest.mark.process

KEYS = 3000
DAMAGES_PER_CASE = 10
OPTIONS = (
    *("--memtable-size-mb", "1", "--table-size-mb", "1", "--level0-compaction-tables", "2"),
    *("--cache-size-mb", "1", "--block-cache-size-mb", "0", "--appendfsync", "no"),
)


class Vandal(threading.Thread):
    """Damages one table after the other until `stop` is set."""

    def __init__(self, directory: Path, rng: Random) -> None:
        super().__init__()
        self.damaged: set[str] = set()
        self.stop = threading.Event()
        self._directory = directory
        self._rng = rng

    def run(self) -> None:
        """Damage."""
        while len(self.damaged) < DAMAGES_PER_CASE and not self.stop.wait(0.05):
            sound = [
                path for path in self._directory.glob("*.sst") if path.name not in self.damaged
            ]
            if not sound:
                continue
            path = self._rng.choice(sorted(sound))
            self.damaged.add(path.name)
            try:
                damage_table(path, self._rng)
            except FileNotFoundError, CorruptionError:
                self.damaged.discard(path.name)  # merged meanwhile, or not complete yet


class Client:
    """Writes and reads keys, and knows what the server must answer."""

    def __init__(self, rng: Random) -> None:
        self.values: dict[int, bytes] = {}
        self.errors = 0
        self._rng = rng
        self._writes = 0

    def ask(self, wire: Wire, commands: list[str]) -> Iterator[bytes]:
        """Yield the replies to many commands: lines without their ends, or bulk strings."""
        wire.send(*commands)
        with wire.socket.makefile("rb") as replies:
            for _ in commands:
                head = replies.readline()[:-2]
                if head[:1] == b"$" and head != b"$-1":
                    head = replies.read(int(head[1:]) + 2)[:-2]
                yield head

    def write(self, wire: Wire) -> None:
        """Set many keys and delete some. A command that fails has changed nothing."""
        keys = self._rng.sample(range(KEYS), 600)
        wanted: list[tuple[int, bytes]] = []
        for key in keys:
            self._writes += 1
            value = b"%d:%d:" % (key, self._writes) + b"x" * 300
            wanted.append((key, b"" if self._rng.random() < 0.2 else value))
        commands = [f"SET k:{k} {v.decode()}" if v else f"DEL k:{k}" for k, v in wanted]
        for (key, value), reply in zip(wanted, self.ask(wire, commands), strict=True):
            if reply[:1] == b"-":
                self.allow(reply)
            elif value:
                assert reply == b"+OK"
                self.values[key] = value
            else:
                assert reply == (b":1" if key in self.values else b":0")
                self.values.pop(key, None)

    def read(self, wire: Wire) -> None:
        """Get all keys."""
        for key, reply in enumerate(self.ask(wire, [f"GET k:{key}" for key in range(KEYS)])):
            if reply[:1] == b"-":
                self.allow(reply)
            else:
                assert reply == self.values.get(key, b"$-1"), key

    def allow(self, reply: bytes) -> None:
        """An error must say which table it is about."""
        assert reply.startswith(b"-ERR storage can't be read: table_"), reply
        self.errors += 1


@pytest.mark.parametrize("seed", range((DAMAGES or 10) // DAMAGES_PER_CASE))
def test_a_server_goes_on_while_its_tables_are_damaged(tmp_path: Path, seed: int) -> None:
    client = Client(Random(seed))
    with running(tmp_path, *OPTIONS) as server, server.connect() as wire:
        for _ in range(4):
            client.write(wire)
            assert wire.ask("SAVE") == b"+OK"
        vandal = Vandal(tmp_path, Random(seed))
        vandal.start()
        try:
            for _ in range(200):
                client.write(wire)
                client.read(wire)
                assert wire.ask("SAVE") == b"+OK"
                if not vandal.is_alive():
                    break
        finally:
            vandal.stop.set()
            vandal.join()
        client.read(wire)
        code = server.stop()
    # A stop fails only if the next start will miss a deleted table.
    named = re.findall(r"cannot run: .* deleted or replaced (table_\d+\.sst)", "".join(server.log))
    assert code == len(named)
    assert all(name in vandal.damaged and not (tmp_path / name).exists() for name in named)
    with running(tmp_path, *OPTIONS) as server, server.connect() as wire:
        client.read(wire)
        assert server.stop() == 0
