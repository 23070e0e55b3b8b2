"""`meridian-ctl backup`, `verify` and `restore`, with real single servers."""

import io
import itertools
import json
import os
import re
import resource
import shutil
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random

import msgspec
import pytest
import redis

from cluster.slots import SlotSet
from meridian_resp.routing.routing import CLUSTER_DOWN
from storage.errors import CorruptionError
from storage.keys import element_key, metadata_key, slot_of
from storage.records import Record, encode_record, encode_string, encode_tombstone
from tests.harness.cluster_processes import wait_until
from tests.harness.documents import hex_example
from tests.harness.server_process import running
from tests.tools.ctl.transfers import (
    FUTURE_MS,
    LIBRARY,
    client_of,
    contents,
    ctl,
    emptied,
    fill,
    port_of,
)
from tools.connection import Address, Answer, Connection, ErrorReply, Request
from tools.ctl.__main__ import main
from tools.ctl.backup.fetching import Fetching
from tools.ctl.backup.files import (
    MANIFEST,
    Contents,
    Manifest,
    PartWriter,
    decode_block,
    encode_manifest,
    read_blocks,
    read_manifest,
    write_manifest,
)
from tools.ctl.backup.restoring import check, check_fit, select_parts
from tools.ctl.output import Failure
from tools.ctl.progress import Pace
from tools.ctl.transfer.server import Server, as_bytes

DEBUG = ("--enable-debug-command", "yes")
GOLDEN = Path(__file__).parents[2] / "golden" / "backup-1"
ALL_SLOTS = ((0, 16383),)
ACCOUNTS = 20
Capture = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def ports(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, int]]:
    limits = "--proto-max-bulk-len", "1mb", "--databases", "8", "--cache-size-mb", "1"
    with (
        running(tmp_path_factory.mktemp("source"), *DEBUG) as first,
        running(tmp_path_factory.mktemp("target"), *DEBUG, *limits) as second,
    ):
        yield first.port, second.port


@pytest.fixture
def source(ports: tuple[int, int]) -> Iterator[redis.Redis]:
    with emptied(ports[0]) as client:
        yield client


@pytest.fixture
def target(ports: tuple[int, int]) -> Iterator[redis.Redis]:
    with emptied(ports[1]) as client:
        yield client


def digest(client: redis.Redis) -> bytes:
    return client.execute_command("DEBUG DIGEST")


def fill_strings(client: redis.Redis) -> None:
    """Strings in pages: packed, sparse, and too long for one command."""
    client.setbit("one page", 200_000, 1)
    for offset in (0, 70_000, 900_000):
        client.setbit("sparse", offset, 1)
    client.setrange("dense", 5, Random(1).randbytes(300_000))
    client.pexpireat("dense", FUTURE_MS)


def back_up(port: int, directory: Path, after_block: Callable[[], None]) -> list[str]:
    """Calls a function in each pause of the tool; returns the events that the tool reports."""
    directory.mkdir()
    pace = Pace(sleep=lambda _: after_block())
    steps = Fetching(lambda: Connection(Address(port=port), timeout_s=60), str(directory), pace, 1)
    lines, events = steps.run(), []
    try:
        while True:
            events.append(str(next(lines).data["event"]))
    except StopIteration as stop:
        write_manifest(str(directory), stop.value)
    return events


class Bank:
    """Transfers between accounts, in one transaction each. Each tag is a bank of its own."""

    def __init__(self, port: int, tags: Sequence[str]) -> None:
        self._port, self._tags = port, tags
        self.acknowledged = dict.fromkeys(tags, 0)

    @contextmanager
    def working(self) -> Iterator[dict[str, int]]:
        """Yields the number of transfers that were acknowledged before the block."""
        stop = threading.Event()
        thread = threading.Thread(target=self._transfer, args=(stop,))
        thread.start()
        try:
            wait_until(lambda: min(self.acknowledged.values()) > 2, 60, "the first transfers")
            yield dict(self.acknowledged)
            assert thread.is_alive()
        finally:
            stop.set()
            thread.join()

    def _transfer(self, stop: threading.Event) -> None:
        rng = Random(1)
        with Connection(Address(port=self._port), timeout_s=60) as connection:
            while not stop.wait(0.02):
                tag, amount = rng.choice(self._tags), rng.randrange(100)
                *_, reply = connection.pipeline([
                    ("MULTI",), ("DECRBY", f"{tag}a{rng.randrange(ACCOUNTS)}", amount),
                    ("HINCRBY", f"{tag}z", f"{rng.randrange(500):0100}", amount),
                    ("RPUSH", f"{tag}journal", amount), ("EXEC",),
                ])  # fmt: skip
                if isinstance(reply, list):
                    self.acknowledged[tag] = reply[-1]

    @staticmethod
    def check(client: redis.Redis, before: dict[str, int]) -> None:
        for tag, count in before.items():
            journal = client.lrange(f"{tag}journal", 0, -1)
            taken = client.mget([f"{tag}a{number}" for number in range(ACCOUNTS)])
            assert len(journal) >= count
            assert sum(map(int, journal)) == sum(map(int, client.hvals(f"{tag}z")))
            assert sum(map(int, journal)) == -sum(map(int, filter(None, taken)))


def test_all_types_and_databases_are_equal_after_a_restore(
    source: redis.Redis, target: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    fill(source, (0, 3, 5))
    fill_strings(source)
    source.save()
    source.setbit("sparse", 70_000, 0)
    source.execute_command("SWAPDB 3 7")
    source.execute_command("HPEXPIREAT hash3", FUTURE_MS, "FIELDS", 1, "f1")
    source.execute_command("HPEXPIREAT hash1500", FUTURE_MS, "FIELDS", 2, "f1", "f2")
    source.delete("set1500", "text5")
    source.sadd("set1500", *range(700))
    source.rename("scores1500", "renamed")
    source.ltrim("list1500", 1400, -1)
    assert ctl(source, "--json", "backup", tmp_path / "b") == 0
    keys = json.loads(capsys.readouterr().out.splitlines()[-1])["keys"]
    assert main(["verify", str(tmp_path / "b")]) == 0
    assert ctl(target, "restore", tmp_path / "b") == 0
    assert f"restored {keys} of {keys} keys; function libraries: 1" in capsys.readouterr().out
    assert target.info("keyspace").count(b"db") == 3
    for client in (source, target):
        client.hset("hash1500", "later", "write")
    assert digest(target) == digest(source)
    assert contents(target, (0, 5, 7)) == contents(source, (0, 5, 7))
    for question in (
        "INFO keyspace", "XINFO STREAM stream FULL", "HPEXPIRETIME hash1500 FIELDS 3 f1 f2 f3",
        "HPEXPIRETIME hash3 FIELDS 2 f0 f1",
    ):  # fmt: skip
        assert target.execute_command(question) == source.execute_command(question)
    assert {path.stat().st_mode & 0o077 for path in (tmp_path / "b").iterdir()} == {0}


def test_documents_and_collections_on_disk_are_equal_after_a_restore(
    source: redis.Redis, target: redis.Redis, tmp_path: Path
) -> None:
    """The target's cache is too small for them. It changes them, and is backed up itself."""
    names = [f"{number:0100}" for number in range(3000)]
    source.hset("hash", mapping=dict.fromkeys(names, "value"))
    source.zadd("scores", dict.fromkeys(names, 1))
    source.sadd("set", *names)
    source.rpush("list", *names)
    with source.pipeline(transaction=False) as pipeline:
        for number, name in enumerate(names[:1500], 1):
            pipeline.xadd("stream", {name: name}, f"{number}-1")
        pipeline.execute()
    source.execute_command("JSON.SET", "document", "$", json.dumps({"é": [1.5, None, names]}))
    source.pexpireat("document", FUTURE_MS)
    fill_strings(source)
    assert ctl(source, "backup", tmp_path / "first") == 0
    assert ctl(target, "restore", tmp_path / "first") == 0
    for command in (
        f"HGET hash {names[7]}", f"HDEL hash {names[8]}", "HSET hash new 1", "SADD set new",
        f"SREM set {names[9]}", f"ZINCRBY scores 2 {names[9]}", "LPOP list", "RPUSH list new",
        "XADD stream 2000-1 f v", "XGROUP CREATE stream g 1400", "GETRANGE dense 9000 9010",
        "GETBIT sparse 70000", "GETBIT sparse 300000", "SETBIT sparse 300000 1", "APPEND dense x",
        "JSON.ARRAPPEND document $.é 7", "PEXPIRETIME document", "LTRIM list 1500 -1",
        "XTRIM stream MAXLEN 50",
    ):  # fmt: skip
        assert target.execute_command(*command.split()) == source.execute_command(*command.split())
    assert ctl(target, "backup", tmp_path / "second") == 0
    expected = digest(source)
    source.flushall()
    assert ctl(source, "restore", tmp_path / "second") == 0
    assert digest(source) == expected


def test_a_value_larger_than_a_command_survives_a_crash_of_the_target(
    source: redis.Redis, tmp_path: Path
) -> None:
    for first in range(0, 6000, 1000):
        source.hset("large", mapping={n: f"{n:0500}" for n in range(first, first + 1000)})
    assert ctl(source, "backup", tmp_path / "b") == 0
    options = *DEBUG, "--proto-max-bulk-len", "1mb", "--transaction-size-max-bytes", "1mb"
    with running(tmp_path / "data", *options) as server, client_of(server.port) as client:
        assert ctl(client, "restore", tmp_path / "b") == 0
    with running(tmp_path / "data", *options) as server, client_of(server.port) as client:
        assert digest(client) == digest(source)


def test_a_backup_under_transactions_is_one_point_in_time(
    source: redis.Redis, target: redis.Redis, tmp_path: Path
) -> None:
    # The ballast puts the end of a block between the keys of the bank.
    source.mset({f"{{bank}}b{number}": bytes(100_000) for number in range(12)})
    bank, pauses = Bank(port_of(source), ["{bank}"]), []

    def transfer_and_flush() -> None:
        pauses.append(bank.acknowledged["{bank}"])
        wait_until(lambda: bank.acknowledged["{bank}"] > pauses[-1] + 2, 60, "more transfers")
        source.save()

    with bank.working() as before:
        back_up(port_of(source), tmp_path / "b", transfer_and_flush)
    assert len(pauses) > 3
    assert ctl(target, "restore", tmp_path / "b") == 0
    Bank.check(target, before)
    assert target.llen("{bank}journal") <= pauses[0] + 1


@pytest.mark.parametrize(("round_s", "rounds"), [(0.0, range(31, 99)), (1.0, range(5, 10))])
def test_a_busy_server_is_asked_for_several_blocks_at_once(
    source: redis.Redis, tmp_path: Path, round_s: float, rounds: range
) -> None:
    """A request waits for the turns of all other clients, but a pipeline does so only once."""
    source.mset({f"key{number}": bytes(270_000) for number in range(30)})
    sent: list[int] = []

    class Busy(Connection):
        def pipeline(self, requests: Sequence[Request]) -> Iterator[Answer | ErrorReply]:
            sent.append(len(requests))
            return super().pipeline(requests)

    pace, address = Pace(clock=lambda: round_s * len(sent)), Address(port=port_of(source))
    fetching = Fetching(lambda: Busy(address, timeout_s=60), str(tmp_path), pace, 0)
    assert all(line.data["event"] == "progress" for line in fetching.run())
    assert len(sent) in rounds and max(sent) <= 16
    assert sum([part.counts.keys[0] for part in fetching._parts]) == 30


def test_a_backup_names_the_option_that_blocks_all_slots(
    source: redis.Redis, tmp_path: Path
) -> None:
    class Down(Connection):
        def pipeline(self, requests: Sequence[Request]) -> Iterator[Answer | ErrorReply]:
            yield ErrorReply(CLUSTER_DOWN)

    pace, address = (
        Pace(clock=itertools.count().__next__, sleep=lambda _: None),
        Address(port=port_of(source)),
    )
    fetching = Fetching(lambda: Down(address, timeout_s=60), str(tmp_path), pace, 0, ((0, 9),))
    with pytest.raises(Failure, match="set cluster-require-full-coverage to no"):
        list(fetching.run())


def test_a_server_with_a_full_disk_is_backed_up(target: redis.Redis, tmp_path: Path) -> None:
    with running(tmp_path / "data", *DEBUG) as server, client_of(server.port) as client:
        fill(client)
        client.save()
        client.execute_command("SWAPDB 0 1")
        client.function_load(LIBRARY.replace("one", "two"), replace=True)
        fill_strings(client)
        client.select(1)
        client.ltrim("list1500", 5, 1000)
        client.delete("text5")
        resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (0, 0))
        with pytest.raises(redis.ResponseError):
            client.set("refused", 1)
        assert ctl(client, "backup", tmp_path / "b") == 0
        assert ctl(target, "restore", tmp_path / "b") == 0
        assert digest(target) == digest(client)
        assert target.function_list() == client.function_list()


def test_a_batch_of_short_elements_ends_long_before_a_forwarded_request_times_out(
    source: redis.Redis, target: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a timeout, the tool sends the same batch again, so it would never get further."""
    source.sadd("set", *range(15_000))
    assert ctl(source, "backup", tmp_path / "b") == 0
    repeat, elements = Server.repeat, []

    def counting(self: Server, requests: Sequence[Request]) -> object:
        elements.append(sum(map(len, requests)) // 2)
        return repeat(self, requests)

    monkeypatch.setattr(Server, "repeat", counting)
    assert ctl(target, "restore", tmp_path / "b") == 0
    assert target.scard("set") == 15_000
    assert max(elements) < 12_000


def test_databases_that_were_added_to_the_configuration(
    target: redis.Redis, tmp_path: Path
) -> None:
    with running(tmp_path / "data", "--databases", "2") as server, client_of(server.port) as old:
        old.set("flushed", 1)
        old.flushdb()
    with running(tmp_path / "data", *DEBUG) as server, client_of(server.port, db=2) as client:
        client.set("key", 1)
        assert ctl(client, "backup", tmp_path / "b") == 0
        assert ctl(target, "restore", tmp_path / "b") == 0
        assert digest(target) == digest(client)


def test_expired_keys_are_counted_and_left_out(
    source: redis.Redis, target: redis.Redis, tmp_path: Path, capsys: Capture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # fmt: skip
    # The tool's estimate of the server's clock is late by the time that the reply to TIME took.
    monkeypatch.setattr(Server, "now_ms", lambda _: time.time_ns() // 1_000_000)
    source.execute_command("DEBUG SET-ACTIVE-EXPIRE 0")
    source.rpush("long", *range(2000))
    source.pexpire("long", 1)
    source.set("short", 1, px=1)
    source.set("stays", 1)
    assert ctl(source, "backup", tmp_path / "b") == 0
    source.execute_command("DEBUG SET-ACTIVE-EXPIRE 1")
    assert ctl(target, "restore", tmp_path / "b") == 0
    assert "restored 1 of 3 keys; 2 had expired" in capsys.readouterr().out
    assert target.dbsize() == 1


# --- refusals ---


def test_data_of_the_target_is_overwritten_only_on_request(
    target: redis.Redis, capsys: Capture
) -> None:
    target.function_load(LIBRARY)
    assert ctl(target, "restore", GOLDEN) == 1
    assert "already has functions" in capsys.readouterr().err
    target.mset({"foo": "mine", "other": "mine"})
    assert ctl(target, "restore", GOLDEN) == 1
    assert "already has keys" in capsys.readouterr().err
    assert target.get("foo") == b"mine"
    assert ctl(target, "restore", "--replace", GOLDEN) == 0
    assert target.mget("foo", "other") == [b"bar", b"mine"]


@pytest.mark.parametrize(
    ("commands", "advice"),
    [
        (["SELECT 9", "SET k v"], "raise option databases"),
        (["CONFIG SET key-size-max-bytes 999", f"SET {'k' * 600} v"], "raise key-size-max-bytes"),
        ([f"SET k {'v' * 2**20}"], "raise proto-max-bulk-len"),
    ],
    ids=["database", "key", "value"],
)
def test_a_backup_that_does_not_fit_is_refused_as_a_whole(
    source: redis.Redis, target: redis.Redis, tmp_path: Path, capsys: Capture,
    commands: list[str], advice: str,
) -> None:  # fmt: skip
    for command in ["SET fits 1", *commands]:
        source.execute_command(*command.split())
    assert ctl(source, "backup", tmp_path / "b") == 0
    assert ctl(target, "restore", tmp_path / "b") == 1
    assert advice in capsys.readouterr().err
    assert not target.dbsize()


def test_functions_and_indexes_that_exceed_the_limit_of_a_cluster_are_refused_at_first(
    target: redis.Redis,
) -> None:
    manifest = msgspec.structs.replace(
        read_manifest(str(GOLDEN)), libraries={"a": bytes(1 << 20)}, indexes={"i": b"x"}
    )
    with Connection(Address(port=port_of(target)), timeout_s=60) as connection:
        server = Server(connection, Pace())
        check_fit(manifest, server)
        server.is_cluster, server.database_count = True, 16
        with pytest.raises(Failure, match="add --slots 0-16383"):
            check_fit(manifest, server)
        check_fit(select_parts(manifest, SlotSet(ALL_SLOTS)), server)


def test_a_long_key_is_restored_with_few_elements_per_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key, repeat, sent = "k" * 60_000, Server.repeat, list[Request]()

    def record(server: Server, requests: Sequence[Request]) -> list[Answer | ErrorReply]:
        sent.extend(requests)
        return repeat(server, requests)

    with running(tmp_path / "data", "--key-size-max-bytes", "1mb") as server:
        client = client_of(server.port)
        client.sadd(key, *[f"member {number:0100}" for number in range(50)])
        assert ctl(client, "backup", tmp_path / "b") == 0
        client.flushall()
        monkeypatch.setattr(Server, "repeat", record)
        assert ctl(client, "restore", tmp_path / "b") == 0
        assert client.scard(key) == 50
    assert max(map(len, sent)) < 50  # two arguments for each element


def test_a_failed_backup_leaves_nothing_and_overwrites_nothing(
    source: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    def run(rules: str) -> int:
        source.execute_command(f"ACL SETUSER someone reset on >word {rules}")
        return ctl(source, "--user", "someone", "--password", "word", "backup", tmp_path / "b")

    for rules in ("~* +@all -@admin", "~* +@all -@dangerous", "~public* +@all"):
        assert run(rules) == 1
        assert "NOPERM" in capsys.readouterr().err
        assert not (tmp_path / "b").exists()
    least = "%R~* +consistency +meridian|backup-open +meridian|backup-read"
    assert run(least) == 0
    assert run(least) == 1
    assert ctl(source, "backup", tmp_path / "none" / "b") == 1
    assert f"{tmp_path / 'none'} does not exist; create it" in capsys.readouterr().err
    assert main(["verify", str(tmp_path / "b")]) == 0


def test_the_documented_permissions_suffice_for_a_restore(
    source: redis.Redis, target: redis.Redis, tmp_path: Path
) -> None:
    fill(source)
    assert ctl(source, "backup", tmp_path / "b") == 0
    page = (Path(__file__).parents[3] / "docs" / "backup.md").read_text()
    (rules,) = re.findall(r"needs `(~\* .*)`", page)
    target.execute_command(f"ACL SETUSER restorer on >word {rules}")
    assert ctl(target, "--user", "restorer", "--password", "word", "restore", tmp_path / "b") == 0


def test_no_key_goes_to_another_database_if_select_fails(
    source: redis.Redis, target: redis.Redis, tmp_path: Path
) -> None:
    """SELECT may also get BUSY from a script that ends before the next command."""
    source.select(3)
    source.set("key", "of database 3")
    assert ctl(source, "backup", tmp_path / "b") == 0
    target.execute_command("ACL SETUSER fixed on >word ~* +@all -select +select|0")
    assert ctl(target, "--user", "fixed", "--password", "word", "restore", tmp_path / "b") == 1
    assert not target.dbsize()


def test_a_damaged_table_fails_the_backup(tmp_path: Path, capsys: Capture) -> None:
    with running(tmp_path / "data") as server, client_of(server.port) as client:
        client.mset({f"key{number}": Random(number).randbytes(500) for number in range(200)})
        client.save()
        (table,) = (tmp_path / "data").glob("*.sst")
        with table.open("r+b") as file:
            file.seek(50_000)
            file.write(bytes(8))
        assert ctl(client, "backup", tmp_path / "b") == 1
    assert table.name in capsys.readouterr().err
    assert not (tmp_path / "b").exists()


def test_all_damaged_keys_are_named_and_left_out_only_on_request(
    target: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    keys, backup = ["{a} long name " * 10, "{a} second"], tmp_path / "b"
    with running(tmp_path / "data") as server, client_of(server.port) as client:
        client.set(keys[0], "intact")
        client.execute_command("FT.CREATE", "i", "SCHEMA", "n", "TAG")
        client.select(3)
        for key in (*keys, "{a} third"):
            client.hset(key, mapping={str(n): Random(n).randbytes(500) for n in range(200)})
        client.save()
        server.stop()
    (table,) = (tmp_path / "data").glob("*.sst")
    for sixths in (1, 3):
        flip(table, table.stat().st_size * sixths // 6)
    assert main(["sstable", "repair", str(table), "--accept-loss", "keep-older"]) == 0

    def are_named() -> bool:
        out = capsys.readouterr().out
        return all(f'the key "{key}" in database 3 is damaged: it has ' in out for key in keys)

    with running(tmp_path / "data") as server, client_of(server.port) as client:
        assert ctl(client, "backup", backup) == 1 and are_named()
        assert not backup.exists()
        assert ctl(client, "backup", "--skip-damaged", backup) == 3 and are_named()
        client.select(3)
        assert client.delete(*keys) == 2
        assert ctl(client, "backup", "--skip-damaged", tmp_path / "whole") == 0
    assert [key.name.decode() for key in read_manifest(str(backup)).damaged] == keys
    assert [path.name for path in backup.glob("*.manifest")] == ["incomplete.manifest"]
    assert main(["verify", str(backup)]) == 3 and are_named()
    (backup / "incomplete.manifest").rename(backup / MANIFEST)  # as earlier builds named it
    assert ctl(target, "restore", backup) == 1 and are_named()
    assert not target.dbsize()
    assert ctl(target, "restore", "--skip-damaged", backup) == 3 and are_named()
    assert target.execute_command("FT._LIST") == [b"i"]
    restored = digest(target)
    target.flushall()
    assert ctl(target, "restore", "--skip-damaged", tmp_path / "whole") == 0
    assert digest(target) == restored and target.get(keys[0]) == b"intact"


# --- damage ---


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1 << offset % 8
    path.write_bytes(data)


@pytest.mark.parametrize("name", [MANIFEST, "slot_00000.part"])
def test_each_kind_of_damage_is_refused_before_anything_is_written(
    source: redis.Redis, target: redis.Redis, tmp_path: Path, name: str
) -> None:
    source.mset({f"key{number}": Random(number).randbytes(500) for number in range(2500)})
    assert ctl(source, "backup", tmp_path / "b") == 0
    damages: list[Callable[[Path], object]] = [
        lambda path: flip(path, -70),
        Path.unlink,
        lambda path: os.truncate(path, path.stat().st_size - 1),
        lambda path: os.truncate(path, 0),
        lambda path: path.write_bytes(path.read_bytes() + b"\n"),
        lambda path: shutil.copy(GOLDEN / name, path),
    ]
    for number, damage in enumerate(damages):
        copy = shutil.copytree(tmp_path / "b", tmp_path / str(number))
        damage(copy / name)
        assert main(["verify", str(copy)]) == 1, number
        assert ctl(target, "restore", copy) == 1, number
        assert not target.dbsize()


def test_every_byte_is_checked(tmp_path: Path) -> None:
    copy = shutil.copytree(GOLDEN, tmp_path / "b")
    for path in copy.iterdir():
        for offset in range(path.stat().st_size):
            flip(path, offset)
            with pytest.raises(Failure):
                list(check(str(copy), read_manifest(str(copy)), Pace()))
            flip(path, offset)
    list(check(str(copy), read_manifest(str(copy)), Pace()))


def test_a_damaged_block_is_not_yielded(tmp_path: Path) -> None:
    """A restore sends each block before it knows the SHA-256 of the file."""
    copy = shutil.copytree(GOLDEN, tmp_path / "b")
    (part,) = read_manifest(str(copy)).parts
    flip(copy / part.name, 40)
    with pytest.raises(CorruptionError, match="checksum of a block"):
        next(read_blocks(str(copy), part))


def test_an_intact_part_of_another_backup_is_refused() -> None:
    (part,) = read_manifest(str(GOLDEN)).parts
    with pytest.raises(CorruptionError, match="not the file that the manifest describes"):
        list(read_blocks(str(GOLDEN), msgspec.structs.replace(part, sha256="0" * 64)))


def test_a_block_that_is_damaged_in_transit_is_fetched_again(
    source: redis.Redis, target: redis.Redis, tmp_path: Path
) -> None:
    source.set("key", "intact")
    damaged: list[bytes] = []

    class Damaging(Connection):
        def pipeline(self, requests: Sequence[Request]) -> Iterator[Answer | ErrorReply]:
            for answer in super().pipeline(requests):
                # Blocks before the one with the key may be empty.
                if isinstance(answer, list) and not damaged and b"intact" in as_bytes(answer[2]):
                    damaged.append(block := as_bytes(answer[2]))
                    answer[2] = block.replace(b"intact", b"broken")
                yield answer

    pace, address = Pace(sleep=lambda _: None), Address(port=port_of(source))
    steps = Fetching(lambda: Damaging(address, timeout_s=60), str(tmp_path), pace, 0).run()
    with pytest.raises(StopIteration) as stop:
        while True:
            next(steps)
    write_manifest(str(tmp_path), stop.value.value)
    assert b"intact" in damaged[0]
    assert ctl(target, "restore", tmp_path) == 0
    assert target.get("key") == b"intact"


@pytest.mark.parametrize("slots", [[(0, 9), (11, 16383)], [(0, 9), (9, 16383)], []])
def test_each_slot_must_be_covered_once(tmp_path: Path, slots: list[tuple[int, int]]) -> None:
    (part,) = read_manifest(str(GOLDEN)).parts
    parts = [msgspec.structs.replace(part, slots=(span,)) for span in slots]
    manifest = Manifest(cluster="", libraries={}, parts=parts)
    (tmp_path / MANIFEST).write_bytes(encode_manifest(manifest))
    with pytest.raises(Failure, match="exactly once"):
        read_manifest(str(tmp_path))


def test_a_newer_format_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    manifest = read_manifest(str(GOLDEN))
    with monkeypatch.context() as patch:
        patch.setattr("tools.ctl.backup.files.FORMAT", 2)
        write_manifest(str(tmp_path), manifest)
    with pytest.raises(Failure, match='format "2"; this version reads 1'):
        read_manifest(str(tmp_path))


FOO, TEXT = metadata_key(0, b"foo"), encode_string(1, b"bar")


@pytest.mark.parametrize(
    "entries",
    [
        [(FOO, TEXT), (FOO, TEXT)],
        [(FOO, TEXT[:5])],
        [(metadata_key(1, b"foo"), TEXT)],
        [(metadata_key(0, b"a"), TEXT)],
        [(FOO, TEXT), (element_key(FOO, 1, 1, b"f"), TEXT)],
    ],
)
def test_records_that_cannot_be_restored_are_refused(entries: list[tuple[bytes, bytes]]) -> None:
    Contents(((0, 13000),), [0]).add(msgspec.msgpack.encode([(FOO, TEXT)]))
    with pytest.raises(CorruptionError):
        Contents(((0, 13000),), [0]).add(msgspec.msgpack.encode(entries))


@pytest.mark.parametrize("record", [encode_tombstone(1), encode_record(Record(1, b"", type=13))])
def test_an_invalid_value_is_a_damaged_key(record: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    block = msgspec.msgpack.encode([(FOO, record), (element_key(FOO, 1, 1, b"f"), TEXT)])
    (found := Contents(ALL_SLOTS, [0])).add(block)
    assert [key.name for key in found.damaged] == [b"foo"]
    monkeypatch.setattr("tools.ctl.backup.files.DAMAGED_MAX", 0)
    with pytest.raises(Failure, match="more than 0 keys"):
        Contents(ALL_SLOTS, [0]).add(block)


@pytest.mark.parametrize("key", [b"hash1500", b"stream", b"dense", b"sparse"])
def test_a_lost_element_is_found_before_anything_is_written(
    source: redis.Redis, target: redis.Redis, tmp_path: Path, capsys: Capture, key: bytes
) -> None:
    fill(source)
    fill_strings(source)
    source.delete(*set(source.keys()) - {key})
    source.set(last := b"{%b} last" % key, "intact")  # the same slot, and a higher key
    assert ctl(source, "backup", tmp_path / "b") == 0
    manifest = read_manifest(str(tmp_path / "b"))
    (part,) = manifest.parts
    entries = [x for one, _ in read_blocks(str(tmp_path / "b"), part) for x in decode_block(one)]
    with (tmp_path / part.name).open("wb") as file:
        writer = PartWriter(file, part.slots, part.keyspaces, 0)
        writer.add(msgspec.msgpack.encode(entries[:1] + entries[2:]))
        assert "instead of" in writer.finish().damaged[0].problem
        part = msgspec.structs.replace(writer.finish(), damaged=())  # as an earlier build
        write_manifest(str(tmp_path), msgspec.structs.replace(manifest, parts=[part]))
    assert main(["verify", str(tmp_path)]) == 1
    assert f'the key "{key.decode()}" is damaged' in capsys.readouterr().out
    assert ctl(target, "restore", tmp_path) == 1
    assert not target.dbsize()
    assert ctl(target, "restore", "--skip-damaged", tmp_path) == 3
    assert target.keys() == [last]


def test_the_documented_example() -> None:
    manifest, block = read_manifest(str(GOLDEN)), hex_example("backup.md", "block")
    assert decode_block(block) == [(FOO, encode_string(1_700_000_000_000 << 16 | 1, b"bar"))]
    assert [one for one, _ in read_blocks(str(GOLDEN), manifest.parts[0])] == [block]
    assert encode_manifest(manifest) == (GOLDEN / MANIFEST).read_bytes()
    PartWriter(file := io.BytesIO(), ALL_SLOTS, [0], 0).add(block)
    assert file.getvalue() == hex_example("backup.md", "part")
    assert file.getvalue() == (GOLDEN / "slot_00000.part").read_bytes()


def test_a_restore_of_slots_leaves_everything_else(
    source: redis.Redis, target: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    fill(source, (0, 5))
    assert ctl(source, "backup", tmp_path / "b") == 0
    wanted = {slot_of(b"hash1500"), *range(3000)}
    target.mset({key: "newer" for key in source.keys("*") if slot_of(key) not in wanted})
    before, saved = contents(target, (0, 5)), contents(source, (0, 5))
    del saved["libraries"]
    saved = {place: value for place, value in saved.items() if slot_of(place[1]) in wanted}
    assert ctl(target, "restore", tmp_path / "b", "--slots", f"0-2999 {slot_of(b'hash1500')}") == 0
    assert f"restored {len(saved)} of {len(saved)} keys" in capsys.readouterr().out
    assert contents(target, (0, 5)) == before | saved


def test_a_restore_of_slots_overwrites_keys_only_if_asked(
    source: redis.Redis, target: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    for client, value in ((source, "older"), (target, "newer")):
        client.select(5)
        client.mset({"wanted": value, "other": value})
    assert ctl(source, "backup", tmp_path / "b") == 0
    restore = "restore", tmp_path / "b", "--slots", f"0,{slot_of(b'wanted')}"
    assert ctl(target, *restore) == 1
    assert 'has keys in these slots, such as "wanted"' in capsys.readouterr().err
    assert target.get("wanted") == b"newer"
    assert ctl(target, *restore, "--replace") == 0
    assert target.mget("wanted", "other") == [b"older", b"newer"]


@pytest.mark.parametrize("slots", ["", "all", "16384", "9-1"])
def test_invalid_slots_restore_nothing(slots: str, target: redis.Redis, capsys: Capture) -> None:
    with pytest.raises(SystemExit):
        ctl(target, "restore", GOLDEN, "--slots", slots)
    assert "expected slots or ranges" in capsys.readouterr().err
