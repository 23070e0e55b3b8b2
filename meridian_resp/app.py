"""The composition root: creates all parts and nests their nurseries.

    run
    └─ storage nursery        the engine: log syncs, flushes, compaction, worker processes
       └─ cluster nursery     with `cluster-enabled`: control plane, journal, gossip
          └─ server nursery   the node: reactor, expiry, long commands; HTTP endpoint

The outermost nursery ends last. After SIGTERM, SIGINT or SHUTDOWN, the current tick is completed,
no more connections are accepted, and the server nursery is cancelled. Clients and other nodes get
their pending replies (see `shutdown-timeout`), the node leaves the cluster, the engine syncs its
log and closes, and the process exits with 0. A second signal, or one before clients are served,
ends the process immediately (`server/signals.py`, `__main__.py`). SIGHUP reopens the log file.

With `workers`, `run_workers` takes the place of `run`, and each worker is a process with `run`.
"""

import atexit
import contextlib
import errno
import fcntl
import gc
import logging
import os
import random
import signal
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import trio

from cluster import ClusterError
from cluster.journal.identity_file import DISPLAY_NAME
from cluster.journal.journal import DIRECTORY_NAME
from cluster.node import open_node
from cluster.safety_copies import log_safety_copies
from cluster.transport.network import listen_failure
from meridian_resp import REDIS_VERSION, __version__
from meridian_resp.commands.server.persistence import redis_files
from meridian_resp.config.component_options import cluster_options, storage_options
from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.config.settings import Settings
from meridian_resp.config.users import RuleError, RuleParser
from meridian_resp.keyspace.database import Database
from meridian_resp.routing.slot_data import SlotData
from meridian_resp.server.cluster_history import ClusterHistory
from meridian_resp.server.cluster_serving import ClusterParts
from meridian_resp.server.command_table import renamed_table
from meridian_resp.server.faults import run_watched, watching_threads
from meridian_resp.server.http_wiring import reachable_host, serve_http
from meridian_resp.server.io import Io, Listener, SocketListener, SystemIo, listen_tcp, listen_unix
from meridian_resp.server.logs import Log, drop_unwritten_output, set_up_logging
from meridian_resp.server.node import Node, open_keyspace
from meridian_resp.server.open_files import raise_open_files_limit
from meridian_resp.server.signals import stop_on_signal
from meridian_resp.server.supervisor import Supervisor, find_supervisor
from meridian_resp.server.tls import TlsConnection, TlsListener
from meridian_resp.session.handlers import Command
from meridian_resp.session.permissions import rule_names
from meridian_resp.session.registry import CommandTable
from meridian_resp.workers.directories import require_complete, require_no_workers, workers_in
from meridian_resp.workers.main_process import MainProcess
from meridian_resp.workers.worker import Assignment, Worker
from storage import StorageError
from storage.engine import Engine
from storage.filenames import (
    BACKUP_MANIFEST,
    BACKUP_PART_SUFFIX,
    CURRENT,
    INCOMPLETE_BACKUP_MANIFEST,
    LOCK,
    UNFINISHED,
)
from storage.os_files import OsFileSystem, boot_id, names_in, path_exists
from storage.wal.archive import ARCHIVED_NAME

logger = logging.getLogger("meridian")

#: Collect only the young generations: the reactor promotes growing containers early,
#: and a full collection of a large heap would block all clients. The first threshold is low to
#: keep each pause short, since one object can be a table block with forty keys. With a threshold
#: of 5000, the collector paused the server for 7 to 11 ms during KEYS (2026-11-25).
_GC_THRESHOLDS = (1000, 4, 1_000_000_000)
#: How long the reactor may have to wait for the interpreter lock while another thread opens tables
#: or syncs files. Clients would notice Python's default of 5 ms.
_SWITCH_INTERVAL_S = 0.0005
#: Forwarded requests can run until `shutdown-timeout`, so their replies get this much extra time.
_LAST_REPLIES_S = 0.5


def main(settings: Settings, assignment: Assignment | None = None) -> int:
    """Serves clients until stopped; returns the exit code. Only a worker has an assignment."""
    try:
        log = set_up_logging(settings)
    except OSError as failure:
        sys.stderr.write(f"meridian: cannot open the logfile {_text(failure)}\n")
        return 1
    atexit.register(drop_unwritten_output)
    supervisor = Supervisor() if assignment else find_supervisor(settings.supervised, os.environ)
    signal.signal(signal.SIGHUP, lambda number, frame: _reload(log, supervisor))
    try:
        table = renamed_table(settings.rename_command)
    except ValueError as failure:
        logger.critical("Meridian cannot start: rename-command: %s", failure)
        return 1
    parser = RuleParser(names=rule_names(table))
    for name, user in settings.user.items():
        try:
            parser.check_names(user)
        except RuleError as error:
            text = "Meridian cannot start: the rule %s of the user %s: %s"
            logger.critical(text, error.rule, name, error.reason)
            return 1
    raise_open_files_limit()
    code = 1
    try:
        with watching_threads():
            if settings.workers and assignment is None:
                code = trio.run(run_watched, lambda: run_workers(settings, log, supervisor))
            else:
                code = trio.run(run_watched, lambda: run(settings, table, supervisor, assignment))
    except* (StorageError, OSError, ClusterError) as group:
        for cause in _causes(group):
            text = _text(cause)
            if isinstance(cause, OSError) and cause.errno in (errno.ENOSPC, errno.EDQUOT):
                text += f". Make room on the disk of {settings.dir}, then start again"
            logger.critical("Meridian cannot run: %s", text)
            supervisor.status(f"Cannot run: {text}")
    except* Exception as group:  # Python would report it only on standard error, not in `logfile`
        text = _reason(group)
        logger.critical("Meridian cannot run: %s", text, exc_info=group)
        supervisor.status(f"Cannot run: {text}")
    return code


def _causes(failure: BaseException) -> Iterator[BaseException]:
    """Yields the exceptions in nested groups."""
    if isinstance(failure, BaseExceptionGroup):
        for inner in failure.exceptions:
            yield from _causes(inner)
    else:
        yield failure


def _reason(group: ExceptionGroup[Exception]) -> str:
    """Distinguishes a shortage of memory or threads from a bug."""
    if group.subgroup(MemoryError):
        return "it is out of memory"
    if any(str(cause) == "can't start new thread" for cause in _causes(group)):
        return "no thread can be started"
    return "an internal error"


def _text(failure: BaseException) -> str:
    """Returns the message of an exception, without the number of a system error."""
    if isinstance(failure, OSError) and failure.strerror:
        file = f"{failure.filename}: " if failure.filename else ""
        return f"{file}{failure.strerror}"
    return str(failure)


def _reload(log: Log, supervisor: Supervisor) -> None:
    """Handles SIGHUP: reopens the log file."""
    supervisor.reloading()
    try:
        log.reopen()
        logger.info("SIGHUP: the log file was reopened")
    except OSError as failure:
        logger.error("SIGHUP: the log file cannot be reopened: %s", failure)
    supervisor.reloaded()


async def run_workers(settings: Settings, log: Log, supervisor: Supervisor) -> int:
    """Opens the shared ports and runs the workers; returns the exit code."""
    _introduce(settings)
    if not workers_in(settings.dir):
        _look_for_redis_files(settings.dir)
        _look_for_backups(settings.dir)
    with contextlib.ExitStack() as cleanup:
        lock = OsFileSystem(settings.dir).lock(LOCK)
        cleanup.callback(lock.release)
        require_complete(settings.dir, settings.workers)
        shared = [(one, False) for one in _listen_on_port(settings, settings.port, "port")]
        shared += [(one, True) for one in _listen_on_port(settings, settings.tls_port, "tls-port")]
        socket_file = cleanup.enter_context(contextlib.ExitStack())
        if settings.unixsocket:
            shared.append((_listen_on_unix(settings), False))
            socket_file.callback(_remove, settings.located(settings.unixsocket))
        _write_pidfile(settings)
        listeners = [(one.listening, is_tls) for one, is_tls in shared]
        process = MainProcess(settings, listeners, lock.directory_id)

        def on_hangup(number: int, frame: object) -> None:
            process.reopen_logs()
            _reload(log, supervisor)

        def on_ready() -> None:
            _greet(settings)
            supervisor.ready("Ready to accept connections")

        def on_stop() -> None:
            supervisor.stopping("Stopping the workers")
            socket_file.close()
            for listener, _ in shared:
                listener.close()

        signal.signal(signal.SIGHUP, on_hangup)
        await process.run(on_ready, on_stop)
    logger.info("All workers have stopped. Bye.")
    return 0


def _write_pidfile(settings: Settings) -> None:
    """Must follow the opening of ports, so that a failed start leaves another server's file.

    As in Redis, a failure does not stop the server.
    """
    if path := settings.located(settings.pidfile):
        try:
            Path(path).write_text(f"{os.getpid()}\n")
            atexit.register(_remove_pidfile, path)
        except OSError as failure:
            logger.warning("The pidfile cannot be written: %s", _text(failure))


def _remove_pidfile(path: str) -> None:
    """Leaves a file that another server has written meanwhile."""
    with contextlib.suppress(OSError):
        if Path(path).read_bytes() == b"%d\n" % os.getpid():
            os.unlink(path)


def _remove(path: str) -> None:
    with contextlib.suppress(OSError):  # another process may have removed it
        os.unlink(path)


async def run(
    settings: Settings,
    table: CommandTable[Command],
    supervisor: Supervisor,
    assignment: Assignment | None = None,
) -> int:
    """Opens the engine, serves clients and closes the engine; returns the exit code."""
    _introduce(settings)
    engine = _engine(settings)
    with _lock_archive(settings):
        async with trio.open_nursery() as storage_nursery:
            await storage_nursery.start(engine.run)
            deleted_files = engine.watch_files()
            storage_nursery.start_soon(deleted_files.run)
            opened = engine.statistics()
            if opened.recovered_batches:
                logger.info(
                    "Replayed %d batches of the log in %.1f s",
                    opened.recovered_batches,
                    opened.recovery_seconds,
                )
            io = SystemIo()
            try:
                await _serve(engine, io, settings, table, supervisor, assignment)
            finally:
                io.close()
            await deleted_files.require_none_missing()
            storage_nursery.cancel_scope.cancel()
    if engine.synced_offset < engine.appended_offset:
        logger.critical("Stopped without syncing the log: the last writes may be lost")
        return 1
    logger.info("The log is synced and closed. Bye.")
    return 0


def _engine(settings: Settings) -> Engine:
    """Returns the storage engine, which is not open yet.

    Raises:
        OSError: a directory cannot be created, has only a backup, an unfinished recovery or data
            of a Redis server, or has lost its data.
    """
    _look_for_redis_files(settings.dir)
    _look_for_backups(settings.dir)
    _look_for_lost_data(settings.dir)
    require_no_workers(settings.dir)
    try:
        return Engine(storage_options(settings))
    except OSError as failure:
        archive = os.path.abspath(settings.wal_archive_dir) if settings.wal_archive_dir else ""
        is_archive = archive.startswith(str(failure.filename))
        option = "wal-archive-dir" if is_archive else "dir"
        raise OSError(f"cannot create the directory of {option}: {_text(failure)}") from None


@contextlib.contextmanager
def _lock_archive(settings: Settings) -> Iterator[None]:
    """Raises OSError if another server uses the archive: their files have the same names."""
    path = settings.wal_archive_dir
    with contextlib.ExitStack() as cleanup:
        try:
            if path and not os.path.samefile(path, settings.dir):
                directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
                cleanup.callback(os.close, directory)
                fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            # If one server was started twice, the error of its data directory is the useful one.
            OsFileSystem(settings.dir).lock(LOCK).release()
            raise OSError(
                f"the archive {os.path.abspath(path)} is in use by another process. Each server"
                " needs its own wal-archive-dir"
            ) from None
        except OSError as failure:  # not all file systems can lock a directory
            logger.warning(
                "wal-archive-dir cannot be locked (%s). Make sure that no other server uses it",
                _text(failure),
            )
        yield


def _look_for_redis_files(directory: str) -> None:
    """Raises OSError if the directory has only data of Redis: the server would start empty."""
    names = redis_files(directory)
    if not names:
        return
    found = f"{os.path.abspath(directory)} contains data of Redis ({', '.join(names)})"
    if path_exists(directory, CURRENT):
        logger.warning("%s, which is ignored. Meridian uses its own data in this directory", found)
        return
    raise OSError(
        f"{found}, which the server does not load, so all keys would be missing. Start it with"
        " another directory (option dir), then copy the keys with `meridian-ctl import FILE.rdb`."
        " See docs/moving-from-redis.md"
    )


def _look_for_backups(directory: str) -> None:
    """Raises OSError if the directory is a backup, an archive or an unfinished recovery."""
    names = names_in(directory)
    if UNFINISHED in names:
        raise OSError(
            f"{os.path.abspath(directory)} is from a `meridian-ctl wal restore` that has not"
            " finished, so keys would be missing. Remove it unless that command is still running,"
            " and run the command again"
        )
    if CURRENT in names:
        return
    if BACKUP_MANIFEST in names or INCOMPLETE_BACKUP_MANIFEST in names:
        raise OSError(
            f"{os.path.abspath(directory)} contains a backup, which the server does not load, so"
            " all keys would be missing. Start it with another directory (option dir), then run"
            " `meridian-ctl restore`. See docs/backup.md"
        )
    if any(name.startswith("slot_") and name.endswith(BACKUP_PART_SUFFIX) for name in names):
        raise OSError(
            f"{os.path.abspath(directory)} contains a backup that has not finished, and no data"
            " that the server can load. Start it with another directory (option dir), then run"
            " `meridian-ctl restore` with a complete backup. See docs/backup.md"
        )
    if any(map(ARCHIVED_NAME.fullmatch, names)):
        raise OSError(
            f"{os.path.abspath(directory)} contains an archived log, which the server does not"
            " load, so all keys would be missing. Build a data directory from it with"
            " `meridian-ctl wal restore`. See docs/point-in-time-recovery.md"
        )


def _look_for_lost_data(directory: str) -> None:
    """Raises OSError if the directory has the identity of a node, but its data is missing."""
    node, current = (os.path.join(directory, name) for name in (DISPLAY_NAME, CURRENT))
    if path_exists(node) and not path_exists(current):
        raise OSError(
            f"{os.path.abspath(current)} is missing, but {DISPLAY_NAME} exists: the keys of this"
            " node are lost. Restore the whole directory, or remove it to start as a new node"
        )


def _look_for_replicas(engine: Engine, directory: str) -> None:
    """Raises OSError if the directory has replicated keys, which a single node cannot serve."""
    groups = engine.groups
    if any(log.waiting or groups.may_have_keys(log) for log in groups.logs.values()):
        raise OSError(
            f"{os.path.abspath(directory)} contains partitions of a cluster, whose keys a single"
            " node would not show. Start with cluster-enabled yes, or choose another directory"
        )


def _look_for_own_keys(engine: Engine, own: Database, directory: str) -> None:
    """Raises OSError if keys were written while this cluster member ran as a single server."""
    replicated = {log.counts.keyspace for log in engine.groups.logs.values()}
    is_member = replicated and path_exists(directory, DISPLAY_NAME)
    if is_member and own.count and own.keyspace_id not in replicated:
        raise _own_keys_error(directory)


def _own_keys_error(directory: str) -> OSError:
    return OSError(
        f"{os.path.abspath(directory)} contains keys that were written without"
        " cluster-enabled, which its former cluster would not show. Remove its subdirectory"
        f" {DIRECTORY_NAME} to form a new cluster with these keys"
    )


async def _serve(
    engine: Engine,
    io: Io,
    settings: Settings,
    table: CommandTable[Command],
    supervisor: Supervisor,
    assignment: Assignment | None,
) -> None:
    """Runs the node on an open engine until it is stopped."""
    keyspace = open_keyspace(engine, settings, io.wall_ms())
    if not settings.cluster_enabled:
        _look_for_replicas(engine, settings.dir)
        node = Node(engine, io, keyspace, settings, table, random.Random())
        await _serve_clients(node, settings, supervisor)
        return
    data = SlotData(
        keyspace,
        engine,
        lambda: node.serving.replicas if node.serving else None,
        lambda: (node.rates.per_second() or (0,))[0],
    )
    data.require_one_database()
    _look_for_own_keys(engine, keyspace.undivided, settings.dir)
    log_safety_copies(settings.dir)
    options = cluster_options(settings)
    cluster = await open_node(assignment.adjust(options) if assignment else options, io, data)
    if keyspace.undivided.count and not engine.groups.logs and not cluster.may_adopt_keys:
        raise _own_keys_error(settings.dir)
    parts = ClusterParts(cluster, cluster.peers, boot_id(settings.dir))
    async with trio.open_nursery() as cluster_nursery:
        node = Node(engine, io, keyspace, settings, table, random.Random(), parts)
        await cluster_nursery.start(cluster.run)
        history = ClusterHistory(cluster, node.cluster_events, io.wall_ms)
        cluster_nursery.start_soon(history.run, Path(settings.dir, DIRECTORY_NAME))
        worker = Worker(assignment, node, cluster) if assignment else None
        assert node.serving is not None
        with node.serving.busy_timer.running():
            await _serve_clients(node, settings, supervisor, worker)
        await node.serving.save_clean_stop(engine)
        await cluster.leave()
        cluster_nursery.cancel_scope.cancel()


async def _serve_clients(
    node: Node, settings: Settings, supervisor: Supervisor, worker: Worker | None = None
) -> None:
    """Serves clients until a signal or SHUTDOWN, then sends their pending replies."""
    async with trio.open_nursery() as server_nursery:
        stop = server_nursery.cancel_scope
        try:
            # Before clients can connect, so that a signal always stops the server gracefully.
            stop_on_signal(node.shutdown, lambda: node.dispatcher.is_script_busy)
            server_nursery.start_soon(_stop_on_request, node, stop, worker)
            _listen(node, settings, worker.assignment if worker else None)
            gc.collect()
            gc.freeze()
            gc.set_threshold(*_GC_THRESHOLDS)
            sys.setswitchinterval(_SWITCH_INTERVAL_S)
            await server_nursery.start(node.run)
            if settings.http_port:
                await server_nursery.start(serve_http, node)
            if worker is not None:
                server_nursery.start_soon(worker.run)
                logger.info("Own port: %d", settings.port or settings.tls_port)
            else:
                _write_pidfile(settings)
                _greet(settings)
                supervisor.ready("Ready to accept connections")
        except BaseException:
            stop.cancel()
            raise
    supervisor.stopping("Sending the last replies and syncing the log")
    if settings.unixsocket:  # once the listener is closed, another server may take the path
        _remove(settings.located(settings.unixsocket))
    node.listeners.remove_all()
    await _drain(node, settings)
    node.reactor.close_all()


async def _drain(node: Node, settings: Settings) -> None:
    """Sends pending replies to clients and other nodes, for about `shutdown-timeout`."""
    with trio.move_on_after(settings.shutdown_timeout_s) as limit:
        try:
            await node.reactor.drain()
        except StorageError as failure:
            logger.error("The log could not be synced, so some replies are not sent: %s", failure)
    if limit.cancelled_caught:
        logger.warning("Some clients or nodes did not read their replies within shutdown-timeout")
        with trio.move_on_after(_LAST_REPLIES_S):
            await node.reactor.answer_nodes()


def _listen(node: Node, settings: Settings, assignment: Assignment | None = None) -> None:
    """Opens all client listeners. Raises OSError, with the address in its message."""
    listeners = node.listeners
    passed = [assignment.listener(is_tls=True)] if assignment else []
    opened = _listen_on_ports(node, settings, passed)
    for listener in opened:
        listeners.add(listener)
    if assignment is not None:
        listeners.add(assignment.listener(is_tls=False))
        listeners.pause()  # until the main process sends `Accept`
        return  # the ports of a worker never change
    if settings.unixsocket:
        listeners.add(_listen_on_unix(settings))
    elif not opened:
        raise OSError("nothing to listen on: set port, or unixsocket")
    served = settings.port, settings.tls_port, settings.bind

    def follow() -> None:
        """Listens on other ports or addresses. If that fails, the old ones are kept."""
        nonlocal served
        wanted = settings.port, settings.tls_port, settings.bind
        # Close the old listeners first, because the new ones may need the same address.
        while opened:
            listeners.remove(opened.pop())
        try:
            has_port = settings.port or settings.tls_port
            if not settings.unixsocket and not (has_port and settings.bind):
                raise OSError("nothing to listen on without port, bind and unixsocket")
            opened.extend(_listen_on_ports(node, settings))
            served = wanted
        except OSError as failure:
            settings.port, settings.tls_port, settings.bind = served
            opened.extend(_listen_on_ports(node, settings))
            raise ValueRefusedError(f"Unable to listen on this port: {_text(failure)}") from None
        finally:
            for listener in opened:
                listeners.add(listener)

    for name in ("port", "tls-port", "bind"):
        settings.on_change(name, follow)


def _listen_on_ports(
    node: Node, settings: Settings, passed: Sequence[SocketListener] = ()
) -> list[Listener]:
    """Listens on `port` and `tls-port`. Raises OSError after closing all listeners.

    Args:
        passed: further sources of TLS clients. They share the limit of unfinished handshakes.
    """
    opened: list[Listener] = [*_listen_on_port(settings, settings.port, "port")]
    try:
        if encrypted := [*_listen_on_port(settings, settings.tls_port, "tls-port"), *passed]:
            opened.append(_with_tls(node, encrypted))
    except OSError:
        for listener in opened:
            listener.close()
        raise
    return opened


def _with_tls(node: Node, listeners: list[SocketListener]) -> TlsListener:
    settings, contexts = node.settings, node.tls_contexts
    return TlsListener(
        listeners,
        lambda channel: TlsConnection(channel, contexts.current(), settings.turn_bytes_max),
        free_places=lambda: node.registry.limit.clients_max() - len(node.registry.by_number),
        monotonic=node.io.monotonic,
    )


def _listen_on_unix(settings: Settings) -> SocketListener:
    path = settings.located(settings.unixsocket)
    try:
        return listen_unix(path, mode=settings.unixsocketperm, backlog=settings.tcp_backlog)
    except OSError as failure:
        reason = failure.strerror or str(failure)
        raise OSError(f"cannot listen on unixsocket {path}: {reason}") from None


def _listen_on_port(settings: Settings, port: int, option: str) -> list[SocketListener]:
    """Listens at every address of `bind`. Raises OSError after closing all listeners."""
    opened: list[SocketListener] = []
    for written in settings.bind if port else ():
        host = written.removeprefix("-")
        host = {"*": "0.0.0.0", "::*": "::"}.get(host, host)
        try:
            listener = listen_tcp(
                host,
                port,
                backlog=settings.tcp_backlog,
                keepalive_s=lambda: settings.tcp_keepalive_s,
            )
        except OSError as failure:
            is_missing = failure.errno == errno.EADDRNOTAVAIL and written.startswith("-")
            if is_missing or failure.errno == errno.EAFNOSUPPORT:
                continue
            for other in opened:
                other.close()
            place = f"on {host} port {port}"
            raise listen_failure(
                failure, place, port_option=option, address_option="bind"
            ) from None
        opened.append(listener)
    return opened


def _introduce(settings: Settings) -> None:
    """Logs the version and the data directory before the log is replayed, which may take a
    while.
    """
    logger.info(
        "Meridian %s (compatible with Redis %s), Python %s, process %d",
        __version__, REDIS_VERSION, sys.version.split()[0], os.getpid(),
    )  # fmt: skip
    logger.info("Data directory: %s", os.path.abspath(settings.dir))


def _greet(settings: Settings) -> None:
    host = reachable_host(settings.bind)
    for warning in settings.start_warnings:
        logger.warning("%s", warning)
    logger.info("Ready to accept connections")  # test fixtures wait for these words of Redis
    if settings.unixsocket:
        path = settings.located(settings.unixsocket)
        logger.info("Ready. Connect with: redis-cli -s %s", path)
    if settings.port:
        logger.info("Ready. Connect with: redis-cli -h %s -p %d", host, settings.port)
    if settings.tls_port:
        logger.info("Ready. Connect with: redis-cli --tls -h %s -p %d", host, settings.tls_port)


async def _stop_on_request(node: Node, stop: trio.CancelScope, worker: Worker | None) -> None:
    """Stops gracefully after SHUTDOWN or a signal."""
    await node.stop_wanted.wait()
    if worker is not None:
        worker.report_stop()
    if node.serving is not None:
        await node.serving.prepare_stop()
    stop.cancel()
