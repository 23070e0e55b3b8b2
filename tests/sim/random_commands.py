"""Random calls of nearly all commands, generated from the argument trees of the command table.

Most calls are valid, and use few keys and names, so that they depend on each other. Each generator
uses only a random part of the commands, so that rare pairs meet often ("swarm testing", Groce et
al., ISSTA 2012).
"""

import hashlib
import shlex
from collections.abc import Callable, Sequence
from random import Random

from meridian_resp.session.registry import Argument, CommandSpec, Flag, Group
from tests.harness.command_runner import command_table

Word = str | bytes | int
Call = list[Word]

PASSWORD = "secret"
#: After these commands, a connection no longer gets exactly one reply for each request.
_UNPAIRED = (
    "subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe",
    "monitor", "client|reply", "sync", "psync", "replconf",
)  # fmt: skip
#: They need a real socket or process, or the control plane.
_LEFT_OUT = (
    "migrate", "replicaof", "slaveof", "shutdown",
    "cluster|meet", "cluster|forget", "cluster|reset",
)  # fmt: skip
_DATA_GROUPS = (
    Group.STRING, Group.LIST, Group.SET, Group.SORTED_SET, Group.HASH, Group.STREAM, Group.BITMAP,
    Group.HYPERLOGLOG, Group.GEO, Group.JSON,
)  # fmt: skip
#: Other commands depend on these, so each generator that uses their group has them.
_ESSENTIAL = (
    "set", "rpush", "sadd", "zadd", "hset", "xadd", "xgroup|create", "xreadgroup", "setbit",
    "pfadd", "geoadd", "json.set", "ft.create", "function|load", "script|load", "eval", "fcall",
    "dump", "restore",
)  # fmt: skip
_SCRIPTS = (
    "return redis.call(unpack(ARGV))",
    "redis.setresp(3) return {redis.pcall(unpack(ARGV)), redis.pcall(unpack(ARGV))}",
    "redis.pcall(unpack(ARGV)) for i = 1, 3e5 do end return redis.pcall(unpack(ARGV))",
    "for i = 1, 3e5 do end return redis.call(unpack(ARGV))",
    "redis.call(unpack(ARGV)) error('failed')",
    "#!lua flags=allow-oom\nfor i = 1, 12 do redis.pcall(unpack(ARGV)) end",
    "redis.pcall(unpack(ARGV)) redis.pcall('del', KEYS[1]) return redis.pcall(unpack(ARGV))",
)
_LIBRARY = (
    "#!lua name=library\n"
    "redis.register_function('call', function(keys, words) return redis.call(unpack(words)) end)"
)
#: Values for CONFIG SET. Here and below, they are separated and quoted as in a shell.
_SETTINGS = {
    "acllog-max-len": "0 128",
    "appendfsync": "always everysec no",
    "cache-size-mb": "1 256",
    "client-output-buffer-limit": "'normal 200 0 0' 'normal 0 0 0' 'pubsub 100 0 0 slave 100 0 0'",
    "cluster-forward-timeout": "100 5000",
    "cluster-redirects": "yes no no",
    "consistency-default": "ONE QUORUM ALL LINEARIZABLE",
    "hash-max-listpack-entries": "0 2 512",
    "hll-sparse-max-bytes": "0 3000",
    "hz": "1 10 50",
    "key-size-max-bytes": "8 512",
    "latency-monitor-threshold": "0 1",
    "list-max-listpack-size": "1 -2",
    "maxclients": "3 10000",
    "maxmemory": "0 0 2000 20000 1000000",
    "maxmemory-policy": "noeviction allkeys-lru allkeys-lfu allkeys-random volatile-ttl",
    "min-replicas-to-write": "0 0 0 1",
    "notify-keyspace-events": "KEA Em KEAmn ''",
    "repl-backlog-size": "16384 16777216",
    "repl-field-expiry": "yes no",
    "repl-json": "yes no",
    "requirepass": f"'' '' {PASSWORD}",
    "search-memory-mb": "1 512",
    "search-timeout": "0 1",
    "set-max-intset-entries": "0 2 512",
    "slowlog-log-slower-than": "-1 0",
    "slowlog-max-len": "0 2",
    "stream-node-max-entries": "1 100",
    "tick-time-max-us": "100 2000",
    "timeout": "0 1",
    "tracking-table-max-keys": "1 0",
    "turn-commands-max": "1 500",
    "value-size-max-bytes": "1024 1048576",
    "zset-max-listpack-entries": "0 2 128",
}
_IDS = "0 0-1 1 2-0 3-1 5 1700000000000 9999999999999"
#: Values by the names of arguments.
_WORDS = {
    "operation": "AND OR XOR NOT",
    "encoding": "u8 i5 i64",
    "type": "string list hash zset",
    "channel shardchannel": "a {b}c __redis__:invalidate __keyevent@0__:del",
    "pattern prefix library-name-pattern": "* {b}* __key* nosort # {b}hash*->a {b}",
    "timeout": "0 0.01 0.3 1",
    "protover": "2 3",
    "username": "ann bob",
    "password": PASSWORD,
    "rule": f"on on off nopass >{PASSWORD} +@all +@all allkeys allchannels -@write resetkeys "
    "resetchannels reset %R~{b}* '(+get ~*)'",
    "yes/no": "yes no",
    "client-id": "2 3 4 5 6 7 8 9 10 11 12",
    "destination-db db index1 index2": "0 1",
    "cursor": "0 0 0 1 2",
    "slot": "0 3300 15495",
    "partition": "1 2 3",
    "id last-id max_deleted_entry_id": _IDS,
    "threshold min-idle-time": "0 1 3 50",
    "group groupname": "g g h",
    "consumer consumername": "c d",
    "path": "$ $ . $.a $..a $.b .b $.b[0] $.* $.c",
    "function": "call",
    "library-name": "library",
    "alias": "alias",
    "field_name": "b",
    "query": "* '@a:[0 5]' @b:{a} a -a a*",
    "section": "all everything clients keyspace replication commandstats",
    "event": "command",
    "replicationid": "?",
    "longitude latitude": "0 1 1.5 13 50",
}
_VALUES = {name: shlex.split(text) for names, text in _WORDS.items() for name in names.split()}
_DOCUMENTS = ('{"a":1,"b":[1,2,{"a":"x"}],"c":true}', "1", '"a"', "[]", "{}", "null", '{"a":null}')
_INTEGERS = (-2, -1, -1, 0, 0, 1, 1, 1, 2, 2, 3, 5, 40, 300)
_EXTREMES = ("", "-0", "nan", "inf", 2**63 - 1, -(2**63), 2**64, "1e308", b"\x00\xff\r\n")
#: Commands that give a connection another state. `;` separates them.
_OPENINGS = (
    "CLIENT TRACKING ON",
    "CLIENT TRACKING ON BCAST",
    "CLIENT TRACKING ON REDIRECT 2 NOLOOP",
    "CLIENT NO-TOUCH ON",
    "CONSISTENCY ONE",
    "CONSISTENCY LINEARIZABLE",
    "SELECT 1",
    f"ACL SETUSER ann on >{PASSWORD} +@all -acl ~{{b}}*1 %R~* &a;AUTH ann {PASSWORD}",
    f"ACL SETUSER bob on >{PASSWORD} +@all -acl ~* &*;AUTH bob {PASSWORD}",
)
_UNPAIRED_OPENINGS = (
    "MONITOR",
    "PSUBSCRIBE *",
    "CLIENT REPLY OFF",
    "CONFIG SET repl-json yes repl-field-expiry yes;PSYNC ? -1",
    "SYNC",
)
_WHOLE_CALLS = {
    "debug": (
        "RELOAD",
        "DIGEST",
        "OBJECT {b}hash1",
        "SET-ACTIVE-EXPIRE 0",
        "SET-ACTIVE-EXPIRE 1",
        "SET-DISABLE-DENY-SCRIPTS 1",
    ),
    "replconf": ("ACK 0", "ACK 99999", "GETACK *", "listening-port 1", "capa eof", "rdb-only 1"),
    "ft.create": (
        "index SCHEMA a NUMERIC SORTABLE b TAG c TEXT",
        "other ON JSON SCHEMA $.a AS a NUMERIC $.c AS b TAG",
    ),
    "ft.alter": ("index SCHEMA ADD d TEXT",),
    "ft.aggregate": ("index * LOAD 1 @a WITHCURSOR COUNT 1", "index * GROUPBY 1 @a"),
    "ft.search": ("index *", "alias '@a:[0 5]' SORTBY a", "index a", "other * NOCONTENT"),
}


class RandomCommands:
    """Generates calls.

    Args:
        now_ms: returns the Unix time of the servers.

    Attributes:
        payloads: replies of DUMP, which the caller may add for RESTORE.
    """

    def __init__(self, random: Random, now_ms: Callable[[], int], *, is_cluster: bool) -> None:
        self._random, self._now_ms = random, now_ms
        self._groups = random.sample(_DATA_GROUPS, random.choice((1, 1, 2, 4)))
        self._settings = random.sample(sorted(_SETTINGS), 5)
        self.payloads: list[bytes] = [b"invalid"]
        specs = [
            spec
            for outer in command_table().by_name.values()
            for spec in outer.subcommands or (outer,)
            if spec.full_name not in _LEFT_OUT and spec.name != "help"
            if is_cluster or spec.group is not Group.CLUSTER
        ]
        self._data = self._sample([one for one in specs if one.group in self._groups], 0.7)
        self._data += self._sample([one for one in specs if one.group is Group.GENERIC], 0.2)
        self._others: list[CommandSpec] = []
        for group in Group:
            if group not in (*_DATA_GROUPS, Group.GENERIC):
                share = random.choice((0, 0.15, 0.6))
                self._others += self._sample([one for one in specs if one.group is group], share)
        self._others += [one for one in specs if one.full_name == "config|set"] * 3

    def opening(self, *, is_paired: bool) -> list[Call]:
        """Returns the first calls of a connection."""
        random = self._random
        texts = [f"HELLO {random.choice((2, 3))} AUTH default {PASSWORD}"]
        texts += random.sample(_OPENINGS, random.choice((0, 0, 1, 2)))
        texts += [] if is_paired else random.sample(_UNPAIRED_OPENINGS, random.choice((0, 1)))
        return [[*call.split()] for text in texts for call in text.split(";")]

    def pipeline(self, *, is_paired: bool) -> list[Call]:
        """Returns some calls; with `is_paired`, only calls that have exactly one reply."""
        random = self._random
        calls: list[Call] = []
        for _ in range(random.choice((1, 1, 3, 10))):
            spec = self._choose()
            if not (is_paired and spec.full_name in _UNPAIRED):
                calls.append(self._call(spec))
        if random.random() < 0.85:
            return calls
        watch: list[Call] = [["WATCH", self._key(self._data[0])]] * random.choice((0, 0, 1))
        return [*watch, ["MULTI"], *calls, ["EXEC"]]

    def _sample(self, specs: list[CommandSpec], share: float) -> list[CommandSpec]:
        essential = [one for one in specs if one.full_name in _ESSENTIAL] * 3 if share else []
        return essential + [one for one in specs if self._random.random() < share]

    def _choose(self) -> CommandSpec:
        return self._random.choice(self._data if self._random.random() < 0.7 else self._others)

    def _call(self, spec: CommandSpec) -> Call:
        random = self._random
        call: Call = [*spec.full_name.upper().split("|")]
        first = len(call)
        call += self._special(spec) or self._expand_all(spec, spec.arguments)
        if len(call) > first and spec.group in self._groups and random.random() < 0.04:
            call[random.randrange(first, len(call))] = random.choice(_EXTREMES)
        if spec.keys and random.random() < 0.05:
            call[:0] = "CONSISTENCY", random.choice(("ONE", "ALL", "LINEARIZABLE"))
        return call

    def _special(self, spec: CommandSpec) -> Call | None:
        """Returns the arguments of a command whose tree does not describe them well."""
        random, name = self._random, spec.full_name
        if name in _WHOLE_CALLS:
            return [*shlex.split(random.choice(_WHOLE_CALLS[name]))]
        if name == "config|set":
            setting = random.choice(self._settings)
            return [setting, random.choice(shlex.split(_SETTINGS[setting]))]
        if Flag.SCRIPT in spec.flags:
            inner = self._call(
                random.choice(self._data if random.random() < 0.8 else self._others)
            )
            keys = [word for word in inner if isinstance(word, str) and word.startswith("{")]
            return [self._value(spec, spec.arguments[0]), len(keys), *keys, *inner]
        if name in ("xread", "xreadgroup"):
            position = random.choice(("$", "0", "+") if name == "xread" else (">", ">", "0"))
            options = self._expand_all(spec, spec.arguments[:-1])
            return [*options, "STREAMS", self._key(spec), position]
        return None

    def _expand_all(self, spec: CommandSpec, arguments: Sequence[Argument]) -> Call:
        random, words = self._random, []
        counted = 0  # the value of an argument such as numkeys, which counts the next one
        for argument in arguments:
            if argument.optional and random.random() < 0.65:
                continue
            if argument.name in ("numkeys", "numfields", "numids"):
                counted = random.randint(1, 3)
                words += [argument.token] * bool(argument.token) + [counted]
                continue
            times = counted or (random.choice((1, 1, 2, 3, 12)) if argument.multiple else 1)
            counted = 0
            for time in range(times):
                if argument.token is not None and (not time or argument.multiple_token):
                    words.append(argument.token)
                words += self._expand(spec, argument)
        return words

    def _expand(self, spec: CommandSpec, argument: Argument) -> Call:
        match argument.type:
            case "pure-token":
                return []
            case "oneof":
                return self._expand_all(spec, [self._random.choice(argument.arguments)])
            case "block":
                return self._expand_all(spec, argument.arguments)
            case "key":
                return [self._key(spec)]
            case _:
                return [self._value(spec, argument)]

    def _key(self, spec: CommandSpec) -> str:
        random = self._random
        is_typed = spec.group in self._groups and random.random() < 0.93
        group = spec.group if is_typed else random.choice(self._groups)
        return random.choice(("{b}%s1", "{b}%s1", "{b}%s2", "{b}%s2", "{a}%s")) % group.value

    def _value(self, spec: CommandSpec, argument: Argument) -> Word:
        random, name = self._random, argument.name
        if argument.type == "integer" and name in ("timeout", "index") and not spec.keys:
            return random.choice((0, 1) if name == "index" else (0, 1, 300))
        if spec.group is Group.BITMAP and name in ("bit", "value", "offset"):
            return random.choice((0, 1, 9, 500, 9000) if name == "offset" else (0, 1))
        if name in _VALUES:
            return random.choice(_VALUES[name])
        if argument.type == "unix-time":
            when_ms = self._now_ms() + random.choice((-5, 5, 200, 2000, 10**9))
            return when_ms if "milliseconds" in name else when_ms // 1000
        if argument.type in ("integer", "double"):
            return random.choice(_INTEGERS)
        return random.choice(self._texts(spec, name))

    def _texts(self, spec: CommandSpec, name: str) -> Sequence[Word]:
        if name in ("start", "end", "stop", "min", "max"):
            if spec.group is Group.STREAM:
                return ["-", "+"] * 4 + _IDS.split()
            return ("-", "+", "[a", "(c") if "lex" in spec.name else (0, -1, 2, "-inf", "+inf")
        if name == "value" and spec.group is Group.JSON:
            return _DOCUMENTS
        number = self._random.randrange(40)
        return {
            "script": _SCRIPTS,
            "sha1": [hashlib.sha1(script.encode()).hexdigest() for script in _SCRIPTS],
            "function-code": (_LIBRARY,),
            "serialized-value": self.payloads[-3:],
            "index": ("index", "other"),
        }.get(name, ("a", "b", "c", 1, number, f"x{number}", f"{number:>70}", "y" * 30 * number))
