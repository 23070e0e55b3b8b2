"""A plain model of the data types, and random requests for it.

With `use_small_limits`, a few dozen elements exercise the code paths meant for millions of
elements.
"""

import copy
from random import Random
from typing import Any, NamedTuple

import hiredis
import pytest

from meridian_resp.keyspace import large_collections, pages, sharded_dict, slices, value_records
from meridian_resp.types.strings import parts
from storage import memtable
from storage.compaction import merge
from tests.harness.histories import Error
from tests.harness.simulated_server import request

#: Hashes, lists, sets, sorted sets, streams, strings in pages.
KINDS = "hlszxp"
#: The first letter of a key names its type. All are in one slot.
KEYS = [f"{kind}{number}{{t}}" for kind in KINDS for number in (1, 2)]
_SCRIPT = """
local replies = {}
for i, command in ipairs(cjson.decode(ARGV[1])) do replies[i] = redis.pcall(unpack(command)) end
return replies
"""
_READING = {"h": "HGETALL {}", "l": "LRANGE {} 0 -1", "s": "SMEMBERS {}"} | {
    "z": "ZRANGE {} 0 -1 WITHSCORES",
    "x": "XINFO STREAM {} FULL COUNT 0",
    "p": "GET {}",
}
ERROR = "error"
#: The errors that the model expects.
ERRORS = ("WRONGTYPE", "ERR no such", "NOGROUP", "BUSYGROUP")

Command = list[str]
State = dict[str, Any]


def use_small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(value_records, "PACKED_BYTES_MAX", 16)
    monkeypatch.setattr(value_records, "TOMBSTONES_MIN", 3)
    monkeypatch.setattr(value_records, "TOMBSTONES_PER_ELEMENT", 1)
    monkeypatch.setattr(value_records, "_BYTES_PER_TOMBSTONE", 1000)
    monkeypatch.setattr(merge, "_TOMBSTONES_PER_FILTER", 1)
    monkeypatch.setattr(slices, "SLICE_ELEMENTS", 2)
    monkeypatch.setattr(slices, "_SLICES_AT_ONCE", 4)
    monkeypatch.setattr(sharded_dict, "PLAIN_KEYS_MAX", 6)
    monkeypatch.setattr(memtable, "_LAYER_RECORDS", 20)
    monkeypatch.setattr(memtable, "_GROUPING_PUTS", 10)
    monkeypatch.setattr(large_collections, "_FREED_ELEMENTS", 4)
    monkeypatch.setattr(pages, "PAGE_BYTES", 8)
    monkeypatch.setattr(parts, "PAGED_BYTES_MIN", 32)


def parsed(data: bytes) -> list[Any]:
    """Returns the replies in some bytes, with text instead of bytes."""
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(data)
    replies = []
    while (reply := reader.gets()) is not False:
        replies.append(reply)
    return replies


def reading(key: str) -> Command:
    return _READING[key[0]].format(key).split()


class Request:
    """Commands that take effect together: a single one, a transaction or a script."""

    def __init__(self, form: str, commands: list[Command]) -> None:
        self.form = form
        self.commands = commands

    def __repr__(self) -> str:
        return f"{self.form} {[' '.join(command)[:60] for command in self.commands]}"

    def on_the_wire(self) -> list[Command]:
        if self.form == "multi":
            return [["MULTI"], *self.commands, ["EXEC"]]
        if self.form == "script":  # only its first key is declared
            listed = str(self.commands).replace("'", '"')
            return [["EVAL", _SCRIPT, "1", _key_of(self.commands[0]), listed]]
        return self.commands

    def encoded(self) -> bytes:
        return b"".join([request(*command) for command in self.on_the_wire()])

    def replies_in(self, data: bytes) -> list[Any] | None:
        """Returns a reply for each command, in the model's form; None if they are incomplete."""
        replies = parsed(data)
        if len(replies) < (len(self.commands) + 2 if self.form == "multi" else 1):
            return None
        return self.normalized(replies[-1])

    def normalized(self, last_reply: Any) -> list[Any]:
        replies = [last_reply] if self.form == "single" else last_reply
        assert isinstance(replies, list), (self, replies)
        return list(map(_normalized, self.commands, replies, strict=True))

    def run(self, state: State) -> tuple[State, list[Any]]:
        """Returns the state afterwards, and the replies."""
        state = {key: copy.copy(value) for key, value in state.items()}
        return state, [_run(state, command) for command in self.commands]


READ_ALL = Request("multi", [*map(reading, KEYS)])


def _normalized(command: Command, reply: Any) -> Any:
    if isinstance(reply, Exception | Error):
        if command[0] == "XINFO" and str(reply).startswith("ERR no such key"):
            return None
        return ERROR if str(reply).startswith(ERRORS) else str(reply)
    if command[0] == "XREADGROUP" and reply:
        return [[_key_of(command), reply[0][1]]]  # clients may have changed the tag of the key
    if command[0] == "XINFO":
        return _Stream.described(reply)
    if command[0] == "HGETALL":
        return dict(zip(reply[::2], reply[1::2], strict=True))
    return sorted(reply) if command[0] == "SMEMBERS" else reply


def random_request(rng: Random, kind: str) -> Request:
    form = rng.choice(["single"] * 5 + ["multi", "script"])
    count = 1 if form == "single" else rng.randint(1, 4)
    commands = [_random_command(rng, kind) for _ in range(count)]
    if commands[0][0] == "XADD" and form != "single":
        commands += commands[:1] * 12
    return Request(form, commands)


def _random_command(rng: Random, kind: str) -> Command:
    key, other = rng.sample([key for key in KEYS if key[0] == kind], 2)
    pool = [*[f"e{number}" for number in range(40)], "long" * 70]
    names = rng.sample(pool, rng.choice([1, 2, 20, 41]))
    pairs = [(name, str(rng.randrange(9))) for name in names]
    low, high = str(rng.choice([0, 1, 12])), str(rng.choice([-1, -2, -12, 14]))
    own = {
        "h": [["HSET", key, *[one for pair in pairs for one in pair]], ["HDEL", key, *names]],
        "l": [
            [rng.choice(["LPUSH", "RPUSH"]), key, *names],
            [rng.choice(["LPOP", "RPOP"]), key, str(len(names))],
            ["LTRIM", key, low, high],
            ["LREM", key, "0", names[0]],
            ["LINSERT", key, "BEFORE", names[0], names[-1]],
            ["LSET", key, "-1", names[0]],
            ["LLEN", key],
        ],
        "s": [["SADD", key, *names], ["SREM", key, *names], ["SUNIONSTORE", key, key, other]],
        "z": [
            ["ZADD", key, *[one for pair in pairs for one in reversed(pair)]],
            ["ZREM", key, *names],
            ["ZREMRANGEBYRANK", key, low, high],
            ["ZRANGESTORE", key, other, low, high],
            ["ZCARD", key],
        ],
        "x": [
            ["XADD", key, "1-*", *pairs[0]],
            ["XADD", key, "MAXLEN", low, "1-*", *pairs[0]],
            ["XTRIM", key, "MAXLEN", low],
            ["XDEL", key, *[f"1-{rng.randrange(30)}" for _ in names]],
            ["XACK", key, "g", *[f"1-{rng.randrange(30)}" for _ in names]],
            *[["XGROUP", "CREATE", key, "g", "0", "MKSTREAM"]] * 2,
            *[["XREADGROUP", "GROUP", "g", "c", "COUNT", low, "STREAMS", key, ">"]] * 3,
        ],
        "p": [
            ["SETRANGE", key, str(len(names[0]) * int(pairs[0][1]) % 97), "".join(names)[:130]],
            ["APPEND", key, names[0]],
            ["SETBIT", key, str(int(pairs[0][1]) * 136 + 7), str(len(names) % 2)],
            ["GETRANGE", key, low, str(int(low) + 20)],
            ["STRLEN", key],
        ],
    }[kind]
    general = [["DEL", key], ["RENAME", key, other], ["COPY", key, other, "REPLACE"], reading(key)]
    general.append(["EXPIRE", key, "100000"] if rng.random() < 0.8 else ["SET", key, "text"])
    return rng.choice(rng.choice([own[:1], own, general]))


def _key_of(command: Command) -> str:
    return next(word for word in command if word in KEYS)


def _run(state: State, command: Command) -> Any:
    name, key = command[0], _key_of(command)
    words = tuple(command[command.index(key) + 1 :])
    if name == "SET":
        state[key] = words[0]
        return "OK"
    if name in ("DEL", "EXPIRE"):
        return int((state.pop if name == "DEL" else state.get)(key, None) is not None)
    if name in ("RENAME", "COPY"):
        if key not in state:
            return 0 if name == "COPY" else ERROR
        state[words[0]] = copy.copy(state[key]) if name == "COPY" else state.pop(key)
        return 1 if name == "COPY" else "OK"
    if key[0] == "p":
        return _run_on_string(state, key, name, words)
    if key[0] == "x":
        return ERROR if isinstance(state.get(key), str) else _run_on_stream(state, key, command)
    sources = {"SUNIONSTORE": words, "ZRANGESTORE": words[:1]}.get(name, [key])
    values = [state.get(source, [] if key[0] == "l" else {}) for source in sources]
    if any(isinstance(value, str) for value in values):
        return ERROR
    value = copy.copy(values[0])
    if name == "SUNIONSTORE":
        value |= values[1]
    reply = (_run_on_list if key[0] == "l" else _run_on_mapping)(value, name, words)
    state[key] = value
    if not value:
        del state[key]
    return reply


def _run_on_string(state: State, key: str, name: str, words: tuple[str, ...]) -> Any:
    old: str = state.get(key, "")
    match name:
        case "GET":
            return state.get(key)
        case "STRLEN":
            return len(old)
        case "GETRANGE":
            return old[int(words[0]) : int(words[1]) + 1]
        case "SETBIT":  # only the lowest bit of a byte, so that the text stays ASCII
            at = int(words[0]) // 8
            byte = ord(old[at : at + 1] or "\0")
            piece = chr(byte & ~1 | int(words[1]))
        case _:
            at, piece = len(old) if name == "APPEND" else int(words[0]), words[-1]
    state[key] = old[:at].ljust(at, "\0") + piece + old[at + len(piece) :]
    return byte & 1 if name == "SETBIT" else len(state[key])


class _Stream(NamedTuple):
    """Ids are `1-n`, given as n. There is at most one group, which has read below `unread`."""

    entries: dict[int, list[str]]
    added: int = 0
    unread: int | None = None
    pending: frozenset[int] = frozenset()

    @staticmethod
    def described(reply: list[Any]) -> _Stream:
        """Parses the reply of XINFO STREAM FULL."""
        fields = dict(zip(reply[::2], reply[1::2], strict=True))
        entries = {int(name[2:]): words for name, words in fields["entries"]}
        if not fields["groups"]:
            return _Stream(entries, fields["entries-added"])
        (flat,) = fields["groups"]
        group = dict(zip(flat[::2], flat[1::2], strict=True))
        last, pending = group["last-delivered-id"], group["pending"]
        unread = 0 if last == "0-0" else int(last[2:]) + 1
        numbers = frozenset(int(one[0][2:]) for one in pending)
        return _Stream(entries, fields["entries-added"], unread, numbers)

    def only(self, numbers: Any) -> _Stream:
        return self._replace(entries={number: self.entries[number] for number in numbers})

    def trimmed(self, length: str) -> _Stream:
        return self.only([*self.entries][max(len(self.entries) - int(length), 0) :])


def _run_on_stream(state: State, key: str, command: Command) -> Any:
    old: _Stream = state.get(key) or _Stream({})
    named = {int(word[2:]) for word in command if word[:2] == "1-" and word[2:].isdigit()}
    match command[0]:
        case "XADD":
            new = _Stream(old.entries | {old.added: command[-2:]}, old.added + 1, *old[2:])
            state[key] = new.trimmed(command[3]) if command[2] == "MAXLEN" else new
            return f"1-{old.added}"
        case "XGROUP" if old.unread is None:
            state[key] = old._replace(unread=0)
            return "OK"
        case "XINFO":
            return state.get(key)
        case "XREADGROUP" if old.unread is not None:
            read = [one for one in old.entries if one >= old.unread][: int(command[5]) or None]
            if not read:
                return None
            state[key] = old._replace(unread=read[-1] + 1, pending=old.pending | {*read})
            return [[key, [[f"1-{one}", old.entries[one]] for one in read]]]
        case "XGROUP" | "XREADGROUP":
            return ERROR
        case "XTRIM":
            new = old.trimmed(command[3])
        case "XDEL":
            new = old.only([one for one in old.entries if one not in named])
        case _:
            new = old._replace(pending=old.pending - named)
    if key in state:
        state[key] = new
    return len(old.entries) - len(new.entries) + len(old.pending) - len(new.pending)


def _between(items: list[Any], low: str, high: str) -> list[Any]:
    return items[int(low) : int(high) + 1 or None]


def _run_on_list(value: list[str], name: str, words: tuple[str, ...]) -> Any:
    before = len(value)
    match name:
        case "LRANGE":
            return list(value)
        case "LPUSH":
            value[:0] = reversed(words)
        case "RPUSH":
            value += words
        case "LPOP" | "RPOP":
            end = 0 if name == "LPOP" else -1
            return [value.pop(end) for _ in range(min(int(words[0]), before))] or None
        case "LTRIM":
            value[:] = _between(value, *words)
            return "OK"
        case "LSET":
            value[-1:] = words[1:] if value else ()
            return "OK" if value else ERROR
        case "LREM":
            value[:] = [element for element in value if element != words[1]]
            return before - len(value)
        case "LINSERT" if value:
            if words[1] not in value:
                return -1
            value.insert(value.index(words[1]), words[2])
    return len(value)


def _run_on_mapping(value: dict[str, str], name: str, words: tuple[str, ...]) -> Any:
    before, ranked = len(value), sorted(value, key=lambda member: (value[member], member))
    removed: Any = ()
    match name:
        case "HGETALL":
            return dict(value)
        case "SMEMBERS":
            return ranked
        case "ZRANGE":
            return [item for member in ranked for item in (member, value[member])]
        case "HSET":
            value.update(zip(words[::2], words[1::2], strict=True))
        case "ZADD":
            value.update(zip(words[1::2], words[::2], strict=True))
        case "SADD":
            value.update(dict.fromkeys(words, ""))
        case "HDEL" | "SREM" | "ZREM":
            removed = words
        case "ZREMRANGEBYRANK":
            removed = _between(ranked, *words)
        case "ZRANGESTORE":
            removed = set(ranked) - set(_between(ranked, *words[1:]))
    for member in removed:
        value.pop(member, None)
    return len(value) if name.endswith(("STORE", "CARD")) else abs(len(value) - before)
