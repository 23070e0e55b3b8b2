"""What commands without keys do on the shared port, where a client has an arbitrary worker.

A command runs on all workers, is refused, or describes only the client's worker. docs/workers.md
lists them. Changes of settings and users run on all workers also if they arrive at a worker's own
port, so that all workers always have the same settings.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import attrs
import hiredis

from meridian_resp.commands.server.information import human
from meridian_resp.config.workers import worker_name
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import OK, Reply, Verbatim, array, bulk, bulks, integer
from meridian_resp.workers.channel import Results

KEYSPACE_TITLE: Final = "# Keyspace"
KILLS: Final = ("script|kill", "function|kill")
_NO_CLIENT: Final = b"-ERR No such client\r\n"
#: Subcommands of CLUSTER that neither change a particular node nor read its keys.
_CLUSTER_VIEWS: Final = frozenset({
    "count-failure-reports", "help", "info", "keyslot", "links", "myid", "myshardid", "nodes",
    "replicas", "shards", "slaves", "slots",
})  # fmt: skip
#: Fields of INFO that are added up.
_SUMS: Final = (
    "connected_clients", "maxclients", "blocked_clients", "tracking_", "used_memory", "maxmemory",
    "used_cpu_", "total_co", "total_net_", "total_error_", "instantaneous_", "rejected_",
    "expired_", "evicted_", "keyspace_", "rdb_changes_", "aof_current_size", "cmdstat_",
    "errorstat_", "db0", "meridian_read_failures", "expire_cycle_", "lazyfree", "rdb_saves",
    "sync_", "meridian_background_jobs", "meridian_block_cache_", "meridian_cache_",
    "meridian_compaction", "meridian_flush", "meridian_memtable_", "meridian_monitor_",
    "meridian_object_cache_", "meridian_sealed_", "meridian_table", "meridian_ticks",
    "meridian_wal_",
)  # fmt: skip
#: Fields of INFO that show the worst value. `err` sorts before `ok`.
_WORST: Final[Mapping[str, Callable[[list[str]], str]]] = {
    "rdb_bgsave_in_progress": max, "rdb_last_save_time": min, "rdb_last_bgsave_status": min,
    "aof_rewrite_in_progress": max, "aof_last_bgrewrite_status": min,
    "aof_last_write_status": min, "meridian_writes_refused": max, "meridian_damaged_tables": max,
    "meridian_last_read_failure": max,
}  # fmt: skip
_AVERAGES: Final = ("avg_ttl", "usec_per_call")


@attrs.frozen
class Rule:
    """How a command runs on all workers.

    Attributes:
        join: makes one reply of several. That of the client's worker comes first.
        needs_all: it fails if a worker is down. Other commands do not, because such a worker
            has no clients, and gets the current settings when it starts.
        may_be_partial: it succeeds even if a running worker does not answer in time.
        is_kill: it succeeds if it does on one worker, and changes nothing where it fails.
    """

    join: Callable[[list[bytes]], Reply]
    timeout_s: float = 5.0
    is_change: bool = False
    needs_all: bool = False
    may_be_partial: bool = False
    is_kill: bool = False

    def reply(self, results: Results) -> Reply:
        """Raises CommandError if the command has not succeeded on all workers."""
        replies = list(results.replies.values())
        failed = {n: one for n, one in results.replies.items() if one[:1] == b"-"}
        if self.join is _killed and len(failed) < len(replies):
            failed = {number: one for number, one in failed.items() if one != _NO_CLIENT}
        if self.is_kill:
            if OK in replies:
                return OK
            # The error of a worker that runs a script says what to do next.
            failed = {n: one for n, one in failed.items() if one[:8] != b"-NOTBUSY"} or failed
        is_unanimous = len(failed) == len(replies) and len(set(replies)) == 1
        if results.down and self.needs_all:
            raise CommandError(f"UNKNOWN {worker_name(results.down[0])} is not running")
        if results.late and not (self.may_be_partial and replies):
            name = worker_name(results.late[0])
            raise CommandError(f"UNKNOWN {name} has not answered in time, and may follow later")
        for number, one in failed.items():
            text = one[1:-2].decode("utf-8", "replace")
            is_plain = is_unanimous or self.is_kill
            text = text if is_plain else f"UNKNOWN {worker_name(number)}: {text}"
            raise CommandError(text, is_counted=is_unanimous and not self.is_kill)
        if self.join is _information:
            doubts = results.is_miscounted, results.is_estimate, results.down, results.late
            return _information(replies, is_exact=not any(doubts))
        if results.is_miscounted:
            raise CommandError("TRYAGAIN Some keys are moving between workers, or have no leader")
        return self.join(replies)


def is_for_one_worker(name: str, arguments: list[bytes]) -> bool:
    """Returns whether a command would mislead a client that does not know its worker."""
    container, _, subcommand = name.partition("|")
    if name != "client|tracking":
        return container != "cluster" or subcommand not in _CLUSTER_VIEWS
    words = map(bytes.upper, arguments[3:])
    for word in words:
        if word == b"REDIRECT":
            return True
        if word == b"PREFIX":
            next(words, None)
    return False


def _decoded(reply: bytes) -> object:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()


def _items(reply: bytes) -> list[bytes]:
    items = _decoded(reply)
    assert isinstance(items, list)
    return items


def _text(reply: bytes) -> bytes:
    return reply.partition(b"\r\n")[2][:-2]


def _first(replies: list[bytes]) -> Reply:
    return replies[0]


def _sum(replies: list[bytes]) -> Reply:
    return integer(sum(int(reply[1:]) for reply in replies))


def _least(replies: list[bytes]) -> Reply:
    return integer(min(int(reply[1:]) for reply in replies))


def _killed(replies: list[bytes]) -> Reply:
    return OK if OK in replies else _sum(replies)


def _lines(replies: list[bytes]) -> Reply:
    return Verbatim(b"".join(map(_text, replies)))


def _union(replies: list[bytes]) -> Reply:
    return bulks(dict.fromkeys(item for reply in replies for item in _items(reply)))


def _subscribers(replies: list[bytes]) -> Reply:
    columns = enumerate(zip(*map(_items, replies), strict=True))
    return array([integer(sum(map(int, it))) if at % 2 else bulk(it[0]) for at, it in columns])


def _information(replies: list[bytes], *, is_exact: bool = True) -> Reply:
    sections: dict[str, dict[str, list[str]]] = {}
    for index, reply in enumerate(replies):
        whole = _text(reply).decode("utf-8", "surrogateescape")
        for text in filter(None, whole.split("\r\n\r\n")):
            title, *lines = text.removesuffix("\r\n").split("\r\n")
            fields = sections.setdefault(title, {})
            for name, _, value in (line.partition(":") for line in lines):
                if not index or name.startswith(_SUMS) or name in _WORST:
                    fields.setdefault(name, []).append(value)
    if "# Clients" in sections:
        sections["# Clients"]["blocked_clients"].append("-1")  # the client that waits for INFO
    if "# Server" in sections:
        sections["# Server"]["meridian_workers_answering"] = [str(len(replies))]
        if KEYSPACE_TITLE in sections:  # clients expect only databases in that section
            sections["# Server"]["meridian_keyspace_exact"] = [str(int(is_exact))]
    texts = [
        "\r\n".join([title, *(f"{name}:{_field(name, fields)}" for name in fields), ""])
        for title, fields in sections.items()
    ]
    return Verbatim("\r\n".join(texts).encode("utf-8", "surrogateescape"))


def _field(name: str, fields: Mapping[str, list[str]]) -> str:
    values = fields[name]
    if name in _WORST:
        return _WORST[name](values)
    if name == "module":  # the only name with several lines
        return "\r\nmodule:".join(values)
    if name.endswith("_human") and not name.startswith("errorstat_"):
        return human(int(_total(fields[name.removesuffix("_human")])))
    if not name.startswith(_SUMS) or "=" not in values[0]:
        return _total(values)
    parts = []
    for column in zip(*(value.split(",") for value in values), strict=True):
        key, numbers = column[0].partition("=")[0], [one.partition("=")[2] for one in column]
        parts.append(f"{key}={numbers[0] if key in _AVERAGES else _total(numbers)}")
    return ",".join(parts)


def _total(values: list[str]) -> str:
    """Returns the sum, or the first value if they are not numbers."""
    if len(values) > 1:
        with suppress(ValueError):
            if "." in values[0]:
                return f"{sum(map(float, values)):.6f}"
            return str(sum(map(int, values)))
    return values[0]


_CHANGE: Final = Rule(_first, is_change=True)

#: The commands that run on all workers, by full name.
RULES: Final[Mapping[str, Rule]] = {
    **dict.fromkeys(("config|set", "acl|setuser", "acl|deluser", "acl|load"), _CHANGE),
    **dict.fromkeys(("config|resetstat", "slowlog|reset", "acl|log"), Rule(_first)),
    **dict.fromkeys(("client|unpause", "memory|purge"), Rule(_first)),
    **dict.fromkeys(("client|pause", "bgsave", "bgrewriteaof"), Rule(_first, needs_all=True)),
    **dict.fromkeys(("client|unblock", "latency|reset", "pubsub|numpat"), Rule(_sum)),
    **dict.fromkeys(("pubsub|channels", "pubsub|shardchannels"), Rule(_union)),
    **dict.fromkeys(("pubsub|numsub", "pubsub|shardnumsub"), Rule(_subscribers)),
    **dict.fromkeys(KILLS, Rule(_first, is_kill=True)),
    "ft.config|set": _CHANGE,
    "client|kill": Rule(_killed),
    "client|list": Rule(_lines),
    "dbsize": Rule(_sum, needs_all=True),
    "lastsave": Rule(_least, needs_all=True),
    "save": Rule(_first, timeout_s=3600.0, needs_all=True),
    # Some client libraries send it on each new connection.
    "info": Rule(_information, timeout_s=1.0, may_be_partial=True),
}
