"""MEMORY: memory use of keys and of the server. The sizes of keys are estimates."""

import ctypes
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import bounded_integer_argument
from meridian_resp.commands.client import client_bytes
from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.commands.server.information import process_figures
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.collection import Unloaded
from meridian_resp.keyspace.values import Entry, live_bytes
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import (
    OK,
    Double,
    Map,
    Reply,
    Verbatim,
    bulk,
    integer,
    text,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

PER_SHARD = ["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]
#: MEMORY DOCTOR warns if more than this share of memory is outside caches and buffers.
OVERHEAD_SHARE_MAX: Final = 0.75
#: MEMORY DOCTOR warns above this number of sealed memtables. A few are normal, because they wait
#: to be flushed together (storage/compaction/seal_groups.py).
SEALED_MEMTABLES_MAX: Final = 4
#: A process smaller than this is not worth a diagnosis.
SMALL_PROCESS_BYTES: Final = 200 << 20

HELP = (
    ("DOCTOR", "A readable report on memory use."),
    ("MALLOC-STATS", "A notice that allocator statistics are not supported."),
    ("PURGE", "Return free memory to the operating system."),
    ("STATS", "Memory use by purpose."),
    (
        "USAGE <key> [SAMPLES <count>]",
        "Estimated bytes that a key and its value take in memory.",
    ),
)


@command(
    "MEMORY", arity=-2, group=Group.SERVER, since="4.0.0",
    summary="Container for commands about memory.", complexity="That of the subcommand",
)  # fmt: skip
def memory(context: Context, arguments: list[bytes]) -> Reply:
    """MEMORY without one of its subcommands."""
    refuse_subcommand("MEMORY", arguments)


@command(
    "USAGE", container="memory", arity=-3, flags=Flag.READONLY, group=Group.SERVER,
    since="4.0.0", summary="Estimated bytes that a key and its value take in memory.",
    complexity="O(1)", keys=[Keys(("RO",), first=2)],
    arguments=[
        Argument("key", "key", key_spec_index=0),
        Argument("count", "integer", token="SAMPLES", optional=True),
    ],
)  # fmt: skip
def memory_usage(context: Context, arguments: list[bytes]) -> Reply:
    """MEMORY USAGE key [SAMPLES count]; null if there is no such key."""
    options = arguments[3:]
    if options:
        if len(options) != 2 or options[0].upper() != b"SAMPLES":
            raise CommandError(SYNTAX)
        if bounded_integer_argument(options[1], -INT64_MAX, INT64_MAX) < 0:
            raise CommandError(SYNTAX)
    live = context.database.get(arguments[2])
    if live is None:
        return None
    size = live_bytes(arguments[2], live)
    if isinstance(live, Entry) and isinstance(live.value, Unloaded):
        size += live.value.whole_bytes() - live.value.memory_bytes()
    return integer(size)


@command(
    "STATS", container="memory", arity=2, group=Group.SERVER, since="4.0.0",
    summary="Memory use by purpose.", tips=PER_SHARD,
    complexity="O(N) for N scripts, clients and their waiting commands",
)  # fmt: skip
def memory_stats(context: Context, arguments: list[bytes]) -> Reply:
    """MEMORY STATS: Redis' fields as far as they have a meaning, and our own."""
    server, storage = context.server.statistics(), context.server.storage_statistics()
    process = process_figures()
    used, peak = process.resident_bytes, process.resident_bytes_peak
    cached = server.cache_bytes + storage.cache_bytes
    memtables = storage.memtable_bytes + storage.sealed_bytes
    dataset = min(cached + memtables, used)
    keys = sum([database.count for database in context.keyspace.databases])
    sessions, cluster = list(context.server.sessions()), context.server.cluster
    replicas_bytes = sum([client_bytes(one) for one in sessions if one.is_replica])
    clients_bytes = sum([client_bytes(one) for one in sessions if not one.is_replica])
    links = () if cluster is None else cluster.links()
    pairs: list[tuple[str, Reply]] = [
        ("peak.allocated", integer(peak)),
        ("total.allocated", integer(used)),
        ("replication.backlog", integer(context.server.redis_replicas.statistics().backlog_bytes)),
        ("clients.slaves", integer(replicas_bytes)),
        ("clients.normal", integer(clients_bytes)),
        ("cluster.links", integer(sum([link.send_buffer_allocated for link in links]))),
        ("lua.caches", integer(context.server.scripts.source_bytes())),
        ("functions.caches", integer(context.server.functions.source_bytes())),
    ]
    pairs += [
        (f"db.{database.index}", Map([
            (text("object.cache"), integer(database.cache_bytes)),
        ]))
        for database in context.keyspace.databases
        if database.count or database.cache_bytes
    ]  # fmt: skip
    pairs += [
        ("overhead.total", integer(used - dataset)),
        ("keys.count", integer(keys)),
        ("keys.bytes-per-key", integer(dataset // keys if keys else 0)),
        ("dataset.bytes", integer(dataset)),
        ("dataset.percentage", Double(100 * dataset / used if used else 0.0)),
        ("peak.percentage", Double(100 * used / peak if peak else 0.0)),
        ("meridian.object-cache", integer(server.cache_bytes)),
        ("meridian.block-cache", integer(storage.cache_bytes)),
        ("meridian.memtables", integer(memtables)),
    ]
    return Map([(text(name), value) for name, value in pairs])


@command(
    "DOCTOR", container="memory", arity=2, group=Group.SERVER, since="4.0.0",
    summary="A readable report on memory use.", complexity="O(1)", tips=PER_SHARD,
)  # fmt: skip
def memory_doctor(context: Context, arguments: list[bytes]) -> Reply:
    """MEMORY DOCTOR."""
    server, storage = context.server.statistics(), context.server.storage_statistics()
    process = process_figures()
    known = (
        server.cache_bytes + storage.cache_bytes + storage.memtable_bytes + storage.sealed_bytes
    )
    return Verbatim(
        doctor_report(
            used=process.resident_bytes,
            machine=process.machine_bytes,
            known=known,
            sealed_memtables=storage.sealed_memtables,
        ).encode()
    )


def doctor_report(*, used: int, machine: int, known: int, sealed_memtables: int) -> str:
    """Returns the report. Sizes are in bytes; `known` is the size of caches and memtables."""
    remarks = []
    if used < SMALL_PROCESS_BYTES:
        return "The server uses little memory; there is nothing to remark on yet.\n"
    if machine and used > 0.8 * machine:
        remarks.append(
            "- The server uses more than 80% of the machine's memory. Lower cache-size-mb, "
            "block-cache-size-mb or memtable-size-mb."
        )
    if used - known > OVERHEAD_SHARE_MAX * used:
        remarks.append(
            "- Most memory is neither in caches nor in memtables: output of slow clients, or "
            "memory that was freed and not yet given back (MEMORY PURGE)."
        )
    if sealed_memtables > SEALED_MEMTABLES_MAX:
        remarks.append(
            "- Several memtables wait to be written to disk: the disk is slower than the writes."
        )
    return "\n".join(remarks or ["Nothing about the use of memory is remarkable."]) + "\n"


@command(
    "MALLOC-STATS", container="memory", arity=2, group=Group.SERVER, since="4.0.0",
    summary="A notice that allocator statistics are not supported.",
    complexity="O(1)", tips=PER_SHARD,
)  # fmt: skip
def memory_malloc_stats(context: Context, arguments: list[bytes]) -> Reply:
    """MEMORY MALLOC-STATS: Python's allocator has no statistics; the reply is that of Redis."""
    return bulk(b"Stats not supported for the current allocator")


@command(
    "PURGE", container="memory", arity=2, group=Group.SERVER, since="4.0.0",
    summary="Returns free memory to the operating system.",
    complexity="O(N) for a heap of N bytes",
    tips=["request_policy:all_shards", "response_policy:all_succeeded"],
)  # fmt: skip
def memory_purge(context: Context, arguments: list[bytes]) -> Reply:
    """MEMORY PURGE: returns free memory of the C library to the system."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)
    return OK


@command(
    "HELP", container="memory", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.SERVER,
    since="4.0.0", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def memory_help(context: Context, arguments: list[bytes]) -> Reply:
    """MEMORY HELP."""
    return help_reply("MEMORY", HELP)
