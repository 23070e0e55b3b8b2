"""Hashes with expiring fields against a plain model, while time passes and the server restarts."""

from random import Random
from typing import Any

import pytest
import trio

from meridian_resp.keyspace.values import live_bytes
from storage.keys import SYSTEM_PREFIX
from storage.records import HAS_EXPIRY
from tests.harness.collection_model import parsed, use_small_limits
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.effort import effort
from tests.harness.memory_io import START_S, MemoryIo
from tests.harness.simulated_server import SimulatedServer, request
from tests.meridian_resp.types.test_crash_model import SMALL_TABLES

KEYS = ("a", "b", "c")
NAMES = (*[f"f{number}" for number in range(30)], "long" * 70)
#: Exact in binary, so that the clock has whole milliseconds.
STEP_S = 0.125

#: The value and the expiry (0 for none) of each field.
Fields = dict[str, tuple[str, int]]


class Model:
    """Deletes everything at the moment when it expires."""

    def __init__(self) -> None:
        self.hashes: dict[str, Fields] = {}
        self.key_expiries: dict[str, int] = {}

    def advance(self, now_ms: int) -> None:
        for key in KEYS:
            fields = self.hashes.pop(key, {})
            fields = {name: one for name, one in fields.items() if not 0 < one[1] <= now_ms}
            if fields and not 0 < self.key_expiries.get(key, 0) <= now_ms:
                self.hashes[key] = fields
            else:
                self.key_expiries.pop(key, None)

    def change(self, rng: Random, now_ms: int) -> tuple[list[Any], Any]:
        """Makes a random change; returns its command and the expected reply."""
        key, other = rng.sample(KEYS, 2)
        names = rng.sample(NAMES, rng.choice([1, 2, 15, 31]))
        at_ms = now_ms + rng.choice([0, 1, 125, 250, 1000, 5000, 5000])
        fields = self.hashes.setdefault(key, {})
        old, counted = dict(fields), ["FIELDS", len(names), *names]
        pairs = [word for name in names for word in (name, str(at_ms % 97))]
        kinds = ["HSET", "HSETEX", "KEEPTTL", "HINCRBY", "HGETDEL", "HPERSIST", "HPEXPIREAT"]
        match rng.choice([*kinds, "HSETEX", "HPEXPIREAT", "key", "key"]):
            case "HSET":
                fields |= dict.fromkeys(names, (pairs[1], 0))
                return ["HSET", key, *pairs], len(fields) - len(old)
            case "HSETEX":
                fields |= dict.fromkeys(names, (pairs[1], at_ms))
                return ["HSETEX", key, "PXAT", at_ms, *counted[:2], *pairs], 1
            case "KEEPTTL":
                fields |= {name: (pairs[1], old.get(name, ("", 0))[1]) for name in names}
                return ["HSETEX", key, "KEEPTTL", *counted[:2], *pairs], 1
            case "HINCRBY":
                text, kept_ms = old.get(names[0], ("0", 0))
                fields[names[0]] = str(int(text) + 1), kept_ms
                return ["HINCRBY", key, names[0], 1], int(text) + 1
            case "HGETDEL":
                return ["HGETDEL", key, *counted], [fields.pop(one, [None])[0] for one in names]
            case "HPERSIST":
                fields |= {name: (old[name][0], 0) for name in names if name in old}
                results = [-2 if one not in old else 1 if old[one][1] else -1 for one in names]
                return ["HPERSIST", key, *counted], results
            case "HPEXPIREAT":
                fields |= {name: (old[name][0], at_ms) for name in names if name in old}
                results = [1 + (at_ms == now_ms) if name in old else -2 for name in names]
                return ["HPEXPIREAT", key, at_ms, *counted], results
        return self._change_key(rng, key, other, at_ms) if old else (["DEL", key], 0)

    def _change_key(self, rng: Random, key: str, other: str, at_ms: int) -> tuple[list[Any], Any]:
        name = rng.choice(["PEXPIREAT", "PERSIST", "COPY", "RENAME"])
        if name == "PEXPIREAT":
            self.key_expiries[key] = at_ms
            return [name, key, at_ms], 1
        if name == "PERSIST":
            return [name, key], int(bool(self.key_expiries.pop(key, 0)))
        self.hashes[other] = dict(self.hashes[key])
        self.key_expiries[other] = self.key_expiries.get(key, 0)
        if name == "COPY":
            return [name, key, other, "REPLACE"], 1
        del self.hashes[key]
        return [name, key, other], "OK"


class History:
    """A server that is compared with the model."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.model = rng, Model()
        self.start(CrashableFileSystem(), START_S)

    def start(self, files: CrashableFileSystem, now_s: float) -> None:
        io = MemoryIo()
        io.now_s = now_s
        self.server = SimulatedServer(files=files, io=io, storage=SMALL_TABLES).open()
        self.keyspace, self.client = self.server.node.keyspace, self.server.connect()
        self.keyspace.cache_bytes_max = self.rng.choice([0, 1 << 30, 1 << 30])

    def ask(self, *words: Any) -> Any:
        (reply,) = parsed(self.server.ask(self.client, request(*words)))
        return reply

    def read(self) -> None:
        key = self.rng.choice(KEYS)
        fields = self.model.hashes.get(key, {})
        match self.rng.randrange(5):
            case 0:
                assert sorted(self.ask("KEYS", "*")) == sorted(self.model.hashes)
            case 1:
                assert self.ask("HLEN", key) == len(fields)
            case 2:
                expected = (self.model.key_expiries.get(key) or -1) if fields else -2
                assert self.ask("PEXPIRETIME", key) == expected
            case _:
                flat = self.ask("HGETALL", key)
                times = self.ask("HPEXPIRETIME", key, "FIELDS", len(NAMES), *NAMES)
                by_name = dict(zip(NAMES, times, strict=True))
                pairs = zip(flat[::2], flat[1::2], strict=True)
                assert {name: (text, max(by_name[name], 0)) for name, text in pairs} == fields

    def expire_actively(self) -> None:
        """Afterwards, the records of everything that has expired 125 ms ago are deleted."""
        settled = {key: len(fields) for key, fields in self.model.hashes.items()}
        self.pass_time()
        for _ in range(1000):
            if not self.server.node.expiry._try_cycle() | self.server.node.expiry._try_cycle():
                break
        database = self.keyspace.databases[0]
        database.drop_cache()
        for key in KEYS:
            assert len(database.peek(key.encode()).value) <= settled.get(key, 0)

    def pass_time(self) -> None:
        self.server.pass_s(STEP_S)
        self.model.advance(self.server.io.wall_ms())

    def change_before_a_stall(self) -> None:
        """Makes a change and lets time pass. The next command is in the batch of that change."""
        server, writer = self.server, self.server.connect()
        command, _ = self.model.change(self.rng, server.io.wall_ms())
        server.reactor.begin_tick()
        server.node.turns.take(server.session(writer), request(*command))
        if not server.session(writer).replies.ready:  # it needs more ticks
            server.step()
        for _ in range(self.rng.choice([1, 2, 8, 40])):
            self.pass_time()
        if self.rng.random() < 0.5:
            self.read()
        else:
            self.change()
        writer.reset()

    def change(self) -> None:
        command, expected = self.model.change(self.rng, self.server.io.wall_ms())
        assert self.ask(*command) == expected, command
        self.model.advance(self.server.io.wall_ms())

    def step(self) -> None:
        chance = self.rng.random()
        if chance < 0.08:
            self.change_before_a_stall()
        elif chance < 0.4:
            self.change()
        elif chance < 0.6:
            self.read()
        elif chance < 0.82:
            self.pass_time()
        elif chance < 0.9:
            self.ask("CLIENT", "PAUSE", 100_000, "WRITE")
            self.pass_time()
            self.read()
            self.ask("CLIENT", "UNPAUSE")
        elif chance < 0.94:
            self.expire_actively()
        elif chance < 0.96:
            self.keyspace.databases[0].drop_cache()
        elif chance < 0.975:
            trio.run(self.server.compact)
        else:
            self.start(self.server.files.process_clone(), self.server.io.now_s)

    def check_counts(self) -> None:
        database = self.keyspace.databases[0]
        assert database.cache_bytes == sum([live_bytes(*one) for one in database.cached()])
        records = database.scan(b"", SYSTEM_PREFIX)
        assert database.expiring == sum([bool(one[0] & HAS_EXPIRY) for _, one in records])


@pytest.mark.parametrize("seed", range(effort(4, 200)))
def test_fields_expire_as_in_the_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:
        use_small_limits(monkeypatch)
    history = History(Random(seed))
    for _ in range(600):
        history.step()
        history.check_counts()
