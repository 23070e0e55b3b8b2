"""Routes commands by the slots of their keys: executes, forwards or refuses them.

On a cluster node, the handler of each command with keys is wrapped. If this node serves the slot,
the wrapper gives the handler the partition's database, and records which quorum the reply needs.
Otherwise it forwards the command. A server without a cluster uses the handlers directly.

All keys of a transaction, and the keys that it watches, must have the same slot. WATCH fetches
their versions from the leader, and EXEC compares them there, so it also works across a change of
leader. gathering.py has the commands that need several leaders.
"""

from binascii import crc_hqx
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from cluster.slots import slot_of
from meridian_resp.commands.access_checks import refuse_queued
from meridian_resp.commands.consistency import at_level, split_level
from meridian_resp.commands.key_extraction import keys_of
from meridian_resp.commands.keyspace import scan_cursor
from meridian_resp.commands.tracking import track_forwarded
from meridian_resp.commands.transactions import give_up
from meridian_resp.errors import CommandError, exec_aborted
from meridian_resp.keyspace.jobs import NextTick, NotInMemory
from meridian_resp.protocol.replies import NULL_ARRAY, error
from meridian_resp.routing.forward_execution import (
    FOR_PARTITIONS,
    NEEDS_LEADER,
    NOT_READY,
    ProxySession,
    check_portable,
    is_portable,
    slot_of_pattern,
)
from meridian_resp.routing.forwarding import STOPPING, delay_next_command
from meridian_resp.routing.gathering import SPLIT_COMMANDS
from meridian_resp.routing.held_steps import HeldTransfer, LastArguments
from meridian_resp.routing.messages import LAST_RESORT, USERS_PROTOCOL, ForwardedRequest, Kind
from meridian_resp.routing.replicas import ONE, level_after_watch
from meridian_resp.routing.routing import common_slot
from meridian_resp.session.outcomes import (
    Later,
    Outcome,
    RunAgain,
    Slices,
    WaitForKeys,
    may_block,
    run_to_end,
)
from meridian_resp.session.registry import WRITING, Flag, Group
from meridian_resp.session.reply_limit import reply_bytes_max
from meridian_resp.transfer.backups import BACKUP_COMMANDS, checked_slot
from storage import StorageError

if TYPE_CHECKING:
    from collections.abc import Collection, Generator, Sequence

    from cluster.metadata.values import MapPartition
    from meridian_resp.keyspace.database import Database
    from meridian_resp.protocol.replies import Reply
    from meridian_resp.routing.connections import Connections
    from meridian_resp.routing.forwarding import Forwarding, Request
    from meridian_resp.routing.gathering import Gathering
    from meridian_resp.routing.replicas import Partition, Replicas
    from meridian_resp.routing.routing import Routing
    from meridian_resp.session.context import Context
    from meridian_resp.session.handlers import Handler
    from meridian_resp.session.registry import CommandSpec
    from meridian_resp.session.runnable import Runnable, Runnables
    from meridian_resp.session.session import Session

_OPEN_BRACE: Final = ord("{")
_NODE_GONE: Final = (b"-UNKNOWN", error(STOPPING))
_EVAL_NAMES: Final = {"evalsha": "eval", "evalsha_ro": "eval_ro"}
_OLD_NODES: Final = "ERR A restricted user's script needs all nodes of the cluster to be upgraded"
_PUBLISHING: Final = frozenset({"publish", "spublish"})
_ORDERED: Final = _PUBLISHING | frozenset({
    "wait", "waitaof", "dbsize", "cluster|countkeysinslot", "cluster|getkeysinslot",
})  # fmt: skip


class _Command:
    """The properties of a command that routing uses, precomputed for speed."""

    __slots__ = ("handler", "is_blocking", "is_for_replicas", "is_script", "is_write", "spec")

    def __init__(self, runnable: Runnable) -> None:
        spec = self.spec = runnable.spec
        self.handler = runnable.handler
        self.is_write = bool(spec.flags & WRITING)
        self.is_blocking = Flag.BLOCKING in spec.flags
        self.is_script = Flag.SCRIPT in spec.flags
        self.is_for_replicas = Flag.READONLY in spec.flags and not self.is_script


class RoutedCommands:
    """Wraps handlers so that each request is executed by the node that leads its slot."""

    def __init__(
        self,
        replicas: Replicas,
        connections: Connections,
        routing: Routing,
        forwarding: Forwarding,
        gathering: Gathering,
    ) -> None:
        self._replicas = replicas
        self._served = replicas.by_slot
        self._connections = connections
        self._routing = routing
        self._forwarding = forwarding
        self._gathering = gathering
        #: The partitions that `check_call` has used for the running script, and whether to write.
        self._script_uses: set[tuple[int, bool]] = set()

    def install(self, runnables: Runnables) -> None:
        """Wraps the handlers."""
        for name, runnable in runnables.by_full_name.items():
            command, keys = _Command(runnable), runnable.spec.keys
            if name == "exec":
                runnable.handler = partial(self._exec, command)
            elif name == "watch":
                runnable.handler = partial(self._watch, command)
            elif name in FOR_PARTITIONS:
                runnable.handler = partial(self._route_all_keys, command)
            elif runnable.spec.group is Group.SEARCH:
                runnable.handler = partial(self._route_search, command)
            elif name in BACKUP_COMMANDS:
                runnable.handler = partial(self._route_backup, command)
            elif name in ("script|load", "script|flush"):
                runnable.handler = partial(self._change_scripts, command)
            elif _is_ordered(runnable.spec):
                runnable.handler = partial(self._run_in_order, command)
            elif keys and runnable.spec.group is not Group.PUBSUB:
                first = keys[0]
                is_fixed = first.keyword is None and first.count_at is None
                if len(keys) == 1 and is_fixed and first.last == 0:
                    runnable.handler = self._route_one_key(command, first.first)
                else:
                    runnable.handler = partial(self._route_keys, command)

    # --- commands with keys ---

    def is_elsewhere(self, session: Session, spec: CommandSpec, arguments: list[bytes]) -> bool:
        """Returns whether a command or EXEC has keys, and this node serves none of them."""
        found = self.find_served(session, spec, arguments)
        return bool(found) and not any(found)

    def find_served(
        self, session: Session, spec: CommandSpec, arguments: list[bytes]
    ) -> list[Partition | None]:
        """Returns the partition of each key of a command or EXEC; None if it is not served."""
        commands = session.queue or () if spec.name == "exec" else [(spec, arguments)]
        keys = [key for one, given in commands for key in keys_of(one, split_level(given)[1])]
        return [self._served[slot_of(key)] for key in keys]

    def _route_one_key(self, command: _Command, place: int) -> Handler:
        route = self._route

        def routed(context: Context, arguments: list[bytes]) -> Outcome:
            key = arguments[place]
            slot = slot_of(key) if _OPEN_BRACE in key else crc_hqx(key, 0) & 16383
            return route(command, context, arguments, slot)

        return routed

    def _route_keys(self, command: _Command, context: Context, arguments: list[bytes]) -> Outcome:
        spec = command.spec
        try:
            slot = common_slot(keys_of(spec, arguments))
        except CommandError:
            stays_here = self._routing.redirects(context.session) or _must_run_here(context)
            if spec.name not in SPLIT_COMMANDS or stays_here:
                raise
            level = self._replicas.level_of(context.session, command.is_write)
            if level in ONE and _may_be_cached(command, context):
                level = "QUORUM"
            return self._gathering.split(
                context.session, spec, arguments, level, reply_bytes_max(context)
            )
        if slot is None:
            # A script without keys, or an invalid call for which the handler returns an error.
            return self._run_in_order(command, context, arguments)
        return self._route(command, context, arguments, slot)

    def _route_backup(self, command: _Command, context: Context, given: list[bytes]) -> Outcome:
        return self._route(command, context, given, checked_slot(context, given))

    def _route(
        self, command: _Command, context: Context, arguments: list[bytes], slot: int
    ) -> Outcome:
        session, replicas = context.session, self._replicas
        level = replicas.level_of(session, command.is_write)
        partition = self._served[slot]
        if self._routing.is_down:
            self._routing.partition_of(slot)
        # A command that has a job here stays. In the queue of a full partition, it would lose
        # that work and its place among the jobs.
        if partition is None or (
            ((partition.is_full and not any(session.loads)) or slot in session.forwarded)
            and not _must_run_here(context)
        ):
            return self._run_elsewhere(command, context, arguments, slot, level)
        if context.script_client is None:  # see `check_call`
            replicas.use(session, partition, level, command.is_write)
        context.database = partition.database
        try:
            outcome = command.handler(context, arguments)
        finally:
            context.database = session.database
        if outcome.__class__ is not bytes and isinstance(outcome, (Slices, Later)):
            self._watch_over(outcome, command, context, arguments, [partition], partition.database)
        return outcome

    def _watch_over(
        self,
        outcome: Slices | Later,
        command: _Command,
        context: Context,
        arguments: list[bytes],
        partitions: Sequence[Partition],
        database: Database,
    ) -> None:
        """Restarts a long command if a partition closes, and makes its reply wait for a quorum."""
        session = context.session
        level = self._replicas.level_of(session, command.is_write)

        def check() -> None:
            if any(partition.is_closed for partition in partitions):
                raise RunAgain(at_level(level, arguments))

        def hold_reply() -> None:
            check()
            for partition in partitions if context.script_client is None else ():
                self._replicas.use(session, partition, level, command.is_write)

        def run(steps: Generator[None, None, Reply]) -> Generator[None, None, Reply]:
            try:
                while True:
                    check()
                    context.database = database
                    next(steps)
                    yield
            except StopIteration as stop:
                reply: Reply = stop.value
                hold_reply()
                return reply
            except CommandError:
                hold_reply()  # the error may depend on the data, too
                raise
            finally:
                steps.close()

        if isinstance(outcome, Slices):
            outcome.steps = run(outcome.steps)
        else:
            outcome.before_reply = hold_reply
            if command.spec.name == "migrate":
                held = HeldTransfer(outcome.work, partitions[0], hold_reply)
                outcome.work, outcome.before_reply = held.run, held.before_reply
                self._replicas.core.wait(held, session.needs[-1:])

    def _run_elsewhere(
        self, command: _Command, context: Context, arguments: list[bytes], slot: int, level: str
    ) -> Outcome:
        session = context.session
        is_blocking = command.is_blocking and may_block(command.spec, arguments)
        if is_blocking and command.is_for_replicas and level in ONE:
            level = "QUORUM"  # only the leader wakes blocked clients
        if level in ONE and _may_be_cached(command, context):
            level = "QUORUM"
        if level in ONE and command.is_for_replicas:
            if slot not in session.forwarded:
                outcome = self._read_copy(command, context, arguments, slot)
                if outcome is not None:
                    return outcome
            elif not _must_run_here(context):
                self._forwarding.require_no_own_read(session, slot)
        if _must_run_here(context):
            raise CommandError(NOT_READY)
        is_redirected = session.is_direct or context.settings.cluster_redirects
        if is_redirected and command.spec.full_name not in BACKUP_COMMANDS:
            self._routing.redirect(slot, session)
        if command.is_script:
            user = self._user_of_scripts(session)
            track_forwarded(context, command.spec, arguments)
            commands = [_with_source(context, command.spec, arguments)]
            return self._forwarding.forward(
                session, slot, commands, level, command.is_write, user=user
            )
        request = self._forwarding.forward(session, slot, [arguments], level, command.is_write)
        if not is_blocking:
            return request
        self._forwarding.block(request, command.spec)
        session.is_blocked_elsewhere = True
        return Later(partial(self._wait_unblocked, context, request), is_wait=True)

    async def _wait_unblocked(self, context: Context, request: Request) -> bytes:
        """Returns the reply of a forwarded blocking command.

        If the leader is lost, or this node stops or leaves, the client is disconnected instead of
        getting an error. Idle workers of job queues are always in a blocking command. They
        reconnect after a lost connection, but some, such as Celery's, exit after an error reply.

        The connection also ends if the end of its input has cancelled the command.
        """
        session, reply = request.session, await self._forwarding.wait_reply(request)
        is_cancelled = session.must_finish and reply == session.encode(NULL_ARRAY)
        if is_cancelled or reply.startswith(_NODE_GONE):
            context.enter(session)  # so that its earlier replies are still sent
            context.server.close_session(session)
            return b""
        return reply

    def _read_copy(
        self, command: _Command, context: Context, arguments: list[bytes], slot: int
    ) -> bytes | Later | None:
        """Answers a read from this node's replica; returns None if the leader should do it.

        A replica that is not in sync answers only if the read cannot be forwarded to a leader.
        For a read of several slices, see `_must_load_here`.
        """
        group, session = self._replicas.find_copy(slot), context.session
        has_leader = self._routing.by_slot[slot] is not None and not _must_run_here(context)
        if group is None or (has_leader and group.follows is None):
            return None
        partitions = self._replicas.partitions
        context.database = partitions.begin_reading(group.log)
        outcome: Outcome = None
        try:
            while True:
                try:
                    outcome = command.handler(context, arguments)
                    break
                except NextTick:
                    raise
                except NotInMemory as missing:
                    if not self._must_load_here(context, slot):
                        missing.load.close()
                        _leave_to_leader(session)
                        return None
                    context.server.finish_now(missing.load)
            if isinstance(outcome, Slices):
                if not self._must_load_here(context, slot):
                    _leave_to_leader(session)
                    return None
                return session.encode(run_to_end(outcome))
            assert not isinstance(outcome, WaitForKeys)
            return outcome if isinstance(outcome, Later) else session.encode(outcome)
        finally:
            partitions.end_reading()
            context.database = session.database

    def _must_load_here(self, context: Context, slot: int) -> bool:
        """Returns whether a long read of a copy must run at once, although that blocks the node.

        A copy has no cache, so each such read loads its collection again. That would keep the
        replicas from electing a leader. So the read first waits for one, if an election is likely.
        """
        session = context.session
        if context.server.is_in_transaction or session.is_blocked:
            return True
        if isinstance(session, ProxySession):
            if session.request.count == LAST_RESORT:
                return True
        elif self._routing.by_slot[slot] is not None:
            return False
        return not self._routing.reaches_majority(slot)

    def confirm_read(self, session: Session, key: bytes, level: str) -> None:
        """Delays the reply until the key's replicas confirm the read. Raises CommandError."""
        partition = self._served[slot_of(key)]
        if partition is None:
            raise CommandError(NOT_READY)
        level = level_after_watch(session, level or self._replicas.default_level)
        self._replicas.use(session, partition, level, is_write=False)

    def restart_arguments(
        self, session: Session, given: list[bytes], wait: WaitForKeys
    ) -> list[bytes]:
        """Returns the arguments with which a blocked command continues at another leader.

        The list gets `wait.last_arguments` only when the data behind them is committed. Otherwise
        XREAD could wait behind an id that the next leader gives to another entry.
        """
        partition, arguments = self._served[slot_of(wait.keys[0])], list(given)
        assert partition is not None, "the command has just run here"
        LastArguments(self._replicas, partition, session, arguments, wait.last_arguments).hold()
        return arguments

    # --- commands without keys ---

    def _run_in_order(
        self, command: _Command, context: Context, arguments: list[bytes]
    ) -> Outcome:
        if not _must_run_here(context):
            self._forwarding.require_idle(context.session)
            if command.is_script and command.is_write and self._replicas.overfilled:
                self._wait_for_room(context.session, self._replicas.overfilled)
            is_publishing = command.spec.name in _PUBLISHING
            if is_publishing and not context.server.pubsub.take_turn(context.session):
                self._forwarding.wait_for_room(context.session, is_publisher=True)
        return command.handler(context, arguments)

    def _wait_for_room(self, session: Session, full: Collection[Partition]) -> None:
        """Raises NotYet if there are full partitions, or CommandError if one is overdue."""
        if any(partition.is_overdue for partition in full):
            raise CommandError(NOT_READY)
        if full:
            self._forwarding.wait_for_room(session)

    def _route_search(self, command: _Command, context: Context, given: list[bytes]) -> Outcome:
        is_part = isinstance(context.session, ProxySession)
        return (self._route_all_keys if is_part else self._run_in_order)(command, context, given)

    def _route_all_keys(
        self, command: _Command, context: Context, arguments: list[bytes]
    ) -> Outcome:
        """Routes a command such as KEYS. With `cluster-redirects` it covers this node only."""
        session, replicas = context.session, self._replicas
        level = replicas.level_of(session, command.is_write)
        if not _must_run_here(context):
            self._forwarding.require_idle(session)
        database: Database
        if isinstance(session, ProxySession) and session.partition is not None:
            partitions, database = [session.partition], session.partition.database
        elif replicas.awaits_map:
            raise CommandError("CLUSTERDOWN This node does not serve any keys")
        elif all(map(replicas.serves, covered := self._find_covered(command, context, arguments))):
            partitions, database = list(replicas.served.values()), session.database
        elif context.server.is_in_transaction:
            client = context.script_client or session
            if self._routing.redirects(session) and not self._routing.find_master(client):
                raise CommandError(NOT_READY)
            slot = slot_of_pattern(command.spec, arguments)
            if slot is None or (tagged := self._served[slot]) is None:
                raise CommandError(
                    f"ERR A transaction or script cannot reach the keys of other nodes. Send "
                    f"{command.spec.name.upper()} on its own"
                )
            partitions, database = [tagged], tagged.database
        else:
            if (slot := slot_of_pattern(command.spec, arguments)) is not None:
                covered = [one for one in covered if slot in one.slots]
            return self._gathering.cover(session, command.spec, arguments, level, covered)
        for partition in partitions if context.script_client is None else ():
            replicas.use(session, partition, level, command.is_write)
        context.database = database
        try:
            outcome = command.handler(context, arguments)
        finally:
            context.database = session.database
        if isinstance(outcome, Slices):
            self._watch_over(outcome, command, context, arguments, partitions, database)
        return outcome

    def _find_covered(
        self, command: _Command, context: Context, arguments: list[bytes]
    ) -> list[MapPartition]:
        if command.spec.name == "scan" and not context.server.is_in_transaction:
            return self._routing.find_scanned(context.session, scan_cursor(arguments[1]))
        client = context.script_client or context.session
        master = None if command.is_write else self._routing.find_master(client)
        return self._routing.find_covered(context.session, master)

    # --- scripts ---

    def _change_scripts(
        self, command: _Command, context: Context, arguments: list[bytes]
    ) -> Outcome:
        """Runs SCRIPT LOAD or FLUSH here, and sends it to the connected nodes before the reply."""
        reply = self._run_in_order(command, context, arguments)
        if not context.settings.cluster_redirects:
            sources = [arguments[2:]] if command.spec.name == "load" else []
            for peer in self._connections.by_node.values():
                peer.requests.append(ForwardedRequest(0, 0, 0, 2, "", sources, Kind.SCRIPTS))
        return reply

    def _user_of_scripts(self, session: Session) -> bytes:
        """Returns `ForwardedRequest.user` for a request with scripts. Raises CommandError."""
        if session.permissions is None:
            return b""
        if self._replicas.map is not None and self._replicas.map.protocol < USERS_PROTOCOL:
            raise CommandError(_OLD_NODES)
        return session.permissions.line

    def begin_script(self, keys: list[bytes]) -> int | None:
        """Must be called before a script. Returns the slot of its declared keys, if it has any."""
        self._script_uses.clear()
        return common_slot(keys)

    def check_call(
        self, client: Session, spec: CommandSpec, arguments: list[bytes], slot: int | None
    ) -> None:
        """Checks a `redis.call` against the slot of the script's declared keys, if it has any.

        The client's reply then waits for the quorum of each partition that the script uses. That
        is recorded only once, because the record is kept until the tick ends.

        Raises:
            CommandError: its keys are in another slot, or on another node.
        """
        keys = [] if spec.group is Group.PUBSUB else keys_of(spec, arguments)
        called = common_slot(keys)
        is_write = bool(spec.flags & WRITING)
        if spec.full_name in FOR_PARTITIONS:
            tagged, served = slot_of_pattern(spec, arguments), self._replicas.served.values()
            partitions = [one for one in served if tagged is None or tagged in one.slots]
        elif called is None or called == slot:
            return
        elif slot is None and (partition := self._served[called]) is not None:
            partitions = [partition]
        else:
            raise CommandError(_foreign_key(keys[0], called, slot))
        level = self._replicas.level_of(client, is_write)
        for one in partitions:
            if (one.number, is_write) not in self._script_uses:
                self._replicas.use(client, one, level, is_write)
                self._script_uses.add((one.number, is_write))
                if is_write and one.is_full and slot is None:
                    self._replicas.overfilled.add(one)
                if is_write and isinstance(client, ProxySession):
                    client.report_write(one, level)

    # --- transactions ---

    def check_queued(self, session: Session, runnable: Runnable, arguments: list[bytes]) -> None:
        """Checks the keys of a command before MULTI queues it, as Redis does.

        Raises:
            CommandError: the keys have several slots, or a slot that is not served.
        """
        self._check_slot(session, common_slot(keys_of(runnable.spec, arguments)))

    def _check_slot(self, session: Session, slot: int | None) -> None:
        if slot is not None:
            self._routing.partition_of(slot)
            self._routing.redirect(slot, session)

    def _watch(self, command: _Command, context: Context, arguments: list[bytes]) -> Outcome:
        session, keys = context.session, arguments[1:]
        try:
            self._check_slot(session, common_slot(keys))
        except CommandError:
            # WATCH is not allowed in MULTI anyway, but this error also makes EXEC fail.
            session.queue_error = session.queue is not None
            raise
        if session.queue is not None:
            return command.handler(context, arguments)
        # Use QUORUM whatever the client's level is. A later leader could assign an uncommitted
        # version to a different write, and EXEC would miss that change.
        slot = slot_of(keys[0])
        request = self._forwarding.forward(session, slot, [keys], "QUORUM", False, Kind.VERSIONS)
        session.watch_requests.setdefault(tuple(keys), request)
        return request

    def _exec(self, command: _Command, context: Context, arguments: list[bytes]) -> Outcome:
        session = context.session
        if session.queue is not None and not session.queue_error:
            try:
                forwarded = self._route_transaction(context, session.queue)
            except CommandError, StorageError:
                give_up(context)
                raise
            if forwarded is not None:
                give_up(context)
                return forwarded
        return command.handler(context, arguments)

    def _route_transaction(
        self, context: Context, queue: list[tuple[CommandSpec, list[bytes]]]
    ) -> bytes | None:
        """Forwards a transaction, or prepares its execution here and returns None."""
        session = context.session
        local = next((spec for spec, _ in queue if not is_portable(spec)), None)
        keys = [key for spec, given in queue for key in keys_of(spec, split_level(given)[1])]
        if session.forwarded and (local or not keys or _must_follow_requests(session, queue)):
            self._forwarding.require_idle(session)
        if (local or not keys) and not _must_run_here(context):
            self._wait_for_room(session, self._find_full(queue, keys))
        publishes = any(spec.name in _PUBLISHING for spec, _ in queue)
        if publishes and not (_must_run_here(context) or context.server.pubsub.take_turn(session)):
            self._forwarding.wait_for_room(session, is_publisher=True)
        watched = _watched_versions(session)
        if watched is None:
            session.watch_dirty = True
            return None
        slot = common_slot([*keys, *watched])
        if slot is None:
            return None
        is_write = any(spec.flags & WRITING for spec, _ in queue)
        level = self._replicas.level_of(session, is_write)
        partition, must_run_here = self._served[slot], _must_run_here(context)
        if partition is not None and (
            must_run_here or local or not (partition.is_full or slot in session.forwarded)
        ):
            self._replicas.use(session, partition, level, is_write)
            if watched:
                versions = context.keyspace.look_up_versions(partition.database, watched)
                session.watch_dirty |= versions != [*watched.values()]
            return None
        if must_run_here:
            raise CommandError(NOT_READY)
        self._check_slot(session, slot)
        if local is not None:
            check_portable(queue, slot)
        for spec, given in queue if session.permissions else ():
            if refusal := refuse_queued(context, session, spec, given):
                raise CommandError(exec_aborted(refusal))
        has_scripts = any(Flag.SCRIPT in spec.flags for spec, _ in queue)
        user = self._user_of_scripts(session) if has_scripts else b""
        if session.tracking is not None:
            for spec, given in queue:
                track_forwarded(context, spec, split_level(given)[1])
        commands = [_with_source(context, spec, given) for spec, given in queue]
        kind = Kind.TRANSACTION
        request = self._forwarding.forward(session, slot, commands, level, is_write, kind, user)
        request.message.watched = watched
        if has_scripts and _has_keyless_script(queue):
            delay_next_command(request)
        return request

    def _find_full(
        self, queue: list[tuple[CommandSpec, list[bytes]]], keys: list[bytes]
    ) -> Collection[Partition]:
        """Returns the full partitions to which a transaction that cannot be forwarded may add."""
        writes = [spec for spec, _ in queue if spec.flags & WRITING]
        if not keys:
            has_script = any(Flag.SCRIPT in spec.flags for spec in writes)
            return self._replicas.overfilled if has_script else ()
        partition = self._served[slot_of(keys[0])]
        return (partition,) if writes and partition and partition.is_full else ()


def _is_ordered(spec: CommandSpec) -> bool:
    """Returns whether a command without keys must not overtake the client's forwarded requests."""
    if Flag.ADMIN in spec.flags and not spec.keys:
        return Flag.ALLOW_BUSY not in spec.flags  # SHUTDOWN must be able to end a script
    is_library_change = spec.container == "function" and bool(spec.flags & WRITING)
    return is_library_change or spec.full_name in _ORDERED


def _must_follow_requests(session: Session, queue: list[tuple[CommandSpec, list[bytes]]]) -> bool:
    """Returns whether a transaction with keys must wait for requests to other slots."""
    return (
        not all(one.is_settled for one in session.watch_requests.values())
        or any(spec.name in _PUBLISHING for spec, _ in queue)
        or _has_keyless_script(queue)
    )


def _has_keyless_script(queue: list[tuple[CommandSpec, list[bytes]]]) -> bool:
    """Returns whether a script declares no keys, and so may use any slot that its node leads."""
    return any(
        Flag.SCRIPT in spec.flags and not keys_of(spec, split_level(given)[1])
        for spec, given in queue
    )


def _leave_to_leader(session: Session) -> None:
    """Raises CommandError if the read was forwarded to this node, so that it is routed again."""
    if session.__class__ is ProxySession:
        raise CommandError(NEEDS_LEADER, is_counted=True)


def _must_run_here(context: Context) -> bool:
    """Returns whether the running command is part of a request that was routed already."""
    session = context.session
    is_forwarded = session.__class__ is ProxySession
    return is_forwarded or context.server.is_in_transaction or session.is_blocked


def _may_be_cached(command: _Command, context: Context) -> bool:
    """Returns whether a command is a read for a client-side cache, which needs the leader."""
    session = context.script_client or context.session
    is_client = not isinstance(session, ProxySession)
    return is_client and not command.is_write and context.server.tracking.needs_leader(session)


def _watched_versions(session: Session) -> dict[bytes, int] | None:
    """Returns the version of each key at its first WATCH; None if a WATCH has failed."""
    if isinstance(session, ProxySession):
        return session.request.watched or {}
    watched: dict[bytes, int] = {}
    for keys, request in reversed(session.watch_requests.items()):
        if request.versions is None or len(request.versions) != len(keys):
            return None
        watched.update(zip(keys, request.versions, strict=True))
    return watched


def _foreign_key(key: bytes, called: int, declared: int | None) -> str:
    name = key.decode("utf-8", "backslashreplace")
    if declared is not None:
        return (
            f"CROSSSLOT Script attempted to access the key '{name}' of slot {called}, but its "
            f"declared keys are in slot {declared}"
        )
    return (
        f"ERR Script attempted to access a non local key in a cluster node: '{name}' of "
        f"slot {called}. Declare it, and the script runs where the key is"
    )


def _with_source(context: Context, spec: CommandSpec, given: list[bytes]) -> list[bytes]:
    """Turns EVALSHA into EVAL, as the leader may lack the script. Caches the script of EVAL."""
    if not spec.name.startswith("eval"):
        return given
    level, arguments = split_level(given)
    other = _EVAL_NAMES.get(spec.name)
    if other is None:
        with suppress(CommandError):  # the leader returns the same error
            context.server.scripts.remember(arguments[1])
        return given
    name, source = context.commands.names[other], context.server.scripts.source(arguments[1])
    if source is None or not name:
        return given
    return at_level(level, [name, source, *arguments[2:]])
