"""What the FT commands do.

A command that needs the contents of an index has two halves: one for each database or partition,
and one that combines their results. In a cluster, the client's node sends the command to the
leaders of all partitions, with the digest of the definition in place of the name of the index.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from meridian_resp.config.users import READ, WRITE
from meridian_resp.errors import MALFORMED_REPLY, SYNTAX, CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.replies import OK, Map, Parts, Reply, SetReply, bulk, bulks, integer
from meridian_resp.search.arguments import Arguments, Budget, TooLarge, shown, unsupported
from meridian_resp.search.cursors import Cursor, Cursors
from meridian_resp.search.definitions import Stored, check_sizes, decode_stored
from meridian_resp.search.execution import (
    Current,
    Part,
    collect,
    collect_tags,
    combine,
    combine_tags,
)
from meridian_resp.search.indexes import Definition, Indexes
from meridian_resp.search.information import Status, describe, status_of
from meridian_resp.search.requests import parse_request
from meridian_resp.search.rows import encode_rows
from meridian_resp.search.schema import Type, check_group, parse_schema
from meridian_resp.search.words import lower
from meridian_resp.session.outcomes import Later, Outcome, Slices

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.scripting.library_store import LibraryStore
    from meridian_resp.session.context import AskPartitions, Context

_Sources = Mapping[str, bytes]

#: Steps of a query: about a minute, and in a transaction or script about a fifth of a second.
STEPS_MAX = 60_000_000
ATOMIC_STEPS_MAX = 200_000
_UNLIMITED: Final = 1 << 62
_TOO_LONG: Final = "ERR The query needs too much work"
_TOO_LONG_ATOMIC: Final = (
    "ERR The command needs too much work for a transaction or script, or the index is still being "
    "built. Send it on its own"
)
#: All partitions work on a query at once, so at first each gets only a share of its memory.
_FIRST_REQUEST_SHARES: Final = 128
_ARGUMENTS_MAX: Final = 16384
#: FT.INFO works on a new index for this many slices, so that a small one is complete.
_INFO_SLICES: Final = 50
_UNKNOWN_INDEX: Final = "Unknown index name"
_ALIAS_CHANGED: Final = "TRYAGAIN Another client has changed the alias"
_NO_PERMISSION: Final = "NOPERM this user has no permissions to access all keys of the index"


class Operations:
    """The methods named in `execute` are handlers. They raise CommandError."""

    def __init__(
        self, context: Context, store: LibraryStore, indexes: Indexes, ask: AskPartitions | None
    ) -> None:
        self._context = context
        self._store = store
        self._indexes = indexes
        self._ask = ask
        self._cursors = Cursors(context.random.getrandbits)
        #: The running command, by its name before `rename-command`, with its arguments.
        self._command: tuple[str, list[bytes]] = "", []

    def execute(self, name: str, arguments: list[bytes]) -> Outcome:
        if len(arguments) > _ARGUMENTS_MAX + 4 * self._is_for_partition:  # see `_query`
            raise CommandError(f"ERR An FT command may have at most {_ARGUMENTS_MAX} arguments")
        if self._context.database.index and name != "ft._list":
            raise CommandError(
                f"Cannot {'create' if name == 'ft.create' else 'use'} index on db != 0"
            )
        self._command = name, arguments
        self._cursors.expire(self._context.now_ms)
        handler: Callable[[list[bytes]], Outcome] = {
            "ft.create": self._create, "ft.alter": self._alter, "ft.dropindex": self._drop,
            "ft.aliasadd": self._alias, "ft.aliasupdate": self._alias, "ft.aliasdel": self._alias,
            "ft._list": self._list, "ft.info": self._info, "ft.search": self._query,
            "ft.aggregate": self._query, "ft.cursor": self._cursor, "ft.tagvals": self._tags,
            "ft.synupdate": self._add_synonyms, "ft.syndump": self._synonyms,
        }[name]  # fmt: skip
        return handler(arguments)

    def fail_tick(self) -> None:
        """See `SearchPort.fail_tick`."""
        self._cursors.fail_tick(self._context.ticks)

    # --- definitions ---

    def _find(self, name: bytes, unknown: str = _UNKNOWN_INDEX, access: int = READ) -> Definition:
        definitions = self._indexes.definitions()
        if self._is_for_partition:
            found = next((one for one in definitions.values() if one.digest == name[:32]), None)
            unknown = "TRYAGAIN The definition of the index is being changed; nothing was done"
        else:
            found = definitions.get(name) or next(
                (one for one in definitions.values() if name in one.stored.aliases), None
            )
        if found is None:
            raise CommandError(unknown)
        self._check_access(found.prefixes, access)
        return found

    def _has_access(self, prefixes: Sequence[bytes], access: int = READ) -> bool:
        """As in Redis 8, a user needs access to every key that could be in the index."""
        permissions, (name, arguments) = self._context.session.permissions, self._command
        spec = self._context.commands.originals[name]
        return permissions is None or permissions.covers(spec, arguments, prefixes, access)

    def _check_access(self, prefixes: Sequence[bytes], access: int = READ) -> None:
        if not self._has_access(prefixes, access):
            raise CommandError(_NO_PERMISSION)

    @property
    def _user(self) -> str:
        """The session of a script has the permissions of its client, but not its name."""
        context = self._context
        permissions = context.session.permissions
        return permissions.user if permissions else (context.script_client or context.session).user

    def _change(self, edit: Callable[[dict[str, bytes]], object]) -> bytes | Later:
        """`edit` changes a copy of the definitions. In a cluster it may run several times."""

        def edited(sources: _Sources) -> _Sources:
            changed = dict(sources)
            edit(changed)
            return check_sizes(changed) if changed.items() - sources.items() else changed

        self._indexes.follow()
        return self._store.change(edited, OK)

    def _create(self, arguments: list[bytes]) -> Outcome:
        name, source = arguments[1], Stored(tuple(arguments[2:])).encode()
        check_sizes({_text(name): source})
        self._check_access(parse_schema(arguments[2:]).prefixes)

        def edit(sources: dict[str, bytes]) -> None:
            if _text(name) in sources or _owner_of(name, sources) is not None:
                raise CommandError("Index already exists")
            sources[_text(name)] = source

        return self._change(edit)

    def _alter(self, arguments: list[bytes]) -> Outcome:
        definition = self._find(arguments[1])
        if arguments[2].upper() == b"SKIPINITIALSCAN":
            raise unsupported("SKIPINITIALSCAN")
        if [word.upper() for word in arguments[2:4]] != [b"SCHEMA", b"ADD"]:
            raise CommandError("ALTER must be followed by SCHEMA ADD")
        longer = (*definition.stored.arguments, *arguments[4:])
        check_sizes({"": Stored(longer).encode()})
        # The first new argument must not become an option of the last old field.
        added = parse_schema([b"ON", b"JSON" if definition.schema.is_json else b"HASH",
                              b"SCHEMA", *arguments[4:]])  # fmt: skip
        if [*parse_schema(longer).fields] != [*definition.schema.fields, *added.fields]:
            raise unsupported(f"Adding a field called {shown(arguments[4])}")
        return self._redefine(definition, longer)

    def _add_synonyms(self, arguments: list[bytes]) -> Outcome:
        definition, group = self._find(arguments[1]), check_group(arguments[2])
        if arguments[3].upper() == b"SKIPINITIALSCAN":
            raise unsupported("SKIPINITIALSCAN")
        check_sizes({"": Stored(tuple(arguments)).encode()})
        words = sorted({*map(lower, arguments[3:])} - definition.schema.synonyms.get(group, set()))
        option = (b"SYNONYMS", group, b"%d" % len(words), *words) if words else ()
        return self._redefine(definition, (*option, *definition.stored.arguments))

    def _redefine(self, definition: Definition, arguments: tuple[bytes, ...]) -> Outcome:
        if len(arguments) + 2 > _ARGUMENTS_MAX:  # a restore sends them all with FT.CREATE
            raise CommandError(f"ERR A definition may have at most {_ARGUMENTS_MAX} arguments")
        name = self._command[1][1]

        def edit(sources: dict[str, bytes]) -> None:
            aliases = _resolved(name, definition, sources).aliases
            sources[_text(definition.name)] = Stored(arguments, aliases).encode()

        return self._change(edit)

    def _synonyms(self, arguments: list[bytes]) -> Outcome:
        groups_of = self._find(arguments[1]).schema.groups_of
        return Map([(bulk(word), bulks(sorted(groups_of[word]))) for word in sorted(groups_of)])

    def _alias(self, arguments: list[bytes]) -> Outcome:
        name, alias = self._command[0], arguments[1]
        target = None if name == "ft.aliasdel" else self._find(arguments[2])
        if target is not None and target.name != arguments[2]:
            raise CommandError("Unknown index name (or name is an alias itself)")
        definitions = self._indexes.definitions().values()
        old = next((one for one in definitions if alias in one.stored.aliases), None)
        if old is not None and name != "ft.aliasadd":
            self._find(old.name)

        def edit(sources: dict[str, bytes]) -> None:
            owner = _owner_of(alias, sources)
            if _text(alias) in sources or (owner is not None and name == "ft.aliasadd"):
                raise CommandError("Alias already exists")
            if owner is None and target is None:
                raise CommandError("Alias does not exist")
            if owner is not None:
                if old is None or owner != _text(old.name):
                    raise CommandError(_ALIAS_CHANGED)
                stored = _unchanged(old, sources)
                others = tuple([one for one in stored.aliases if one != alias])
                sources[owner] = Stored(stored.arguments, others).encode()
            if target is not None:
                stored = _unchanged(target, sources)
                longer = Stored(stored.arguments, (*stored.aliases, alias))
                sources[_text(target.name)] = longer.encode()

        return self._change(edit)

    def _list(self, arguments: list[bytes]) -> Outcome:
        found = sorted(self._indexes.definitions().items())
        return SetReply([bulk(name) for name, one in found if self._has_access(one.prefixes)])

    def _drop(self, arguments: list[bytes]) -> Outcome:
        options = [word.upper() for word in arguments[2:] if word]  # redis-py 5 sends ""
        if options not in ([], [b"DD"]):
            raise CommandError("Unknown argument")
        deletes = bool(options)
        definition = self._find(arguments[1], "Unknown Index name", READ | WRITE * deletes)

        def edit(sources: dict[str, bytes]) -> None:
            # After DD has deleted the documents, their index is dropped even if the alias moves.
            _resolved(definition.name if deletes else arguments[1], definition, sources)
            del sources[_text(definition.name)]

        if not deletes:
            if self._is_for_partition:
                raise CommandError(SYNTAX)
            return self._change(edit)
        budget = self._budget(_UNLIMITED)

        def finish(counts: list[int]) -> Steps[Reply | Later]:
            yield from ()
            return self._change(edit)

        def check(sources: _Sources) -> _Sources:
            _resolved(arguments[1], definition, sources)
            return sources

        outcome = self._cover(
            definition, lambda database: self._delete(definition, database, budget), int, finish
        )
        if isinstance(outcome, Later):
            # An empty change is committed only if this node has the current definitions.
            confirmation = self._store.change(check, OK)
            assert isinstance(confirmation, Later), "a cluster must wait for a change"
            outcome.work = partial(_drop_in_cluster, confirmation, outcome.work)
        return outcome

    def _delete(
        self, definition: Definition, database: Database, budget: Budget
    ) -> Steps[list[int]]:
        """Deletes the documents. The definition stays, so a failed command can be repeated."""
        index = yield from self._indexes.catch_up(definition, database, budget)
        records = list(index.table.records.values())
        self._require_writes()
        while records:
            if budget.spend(20):
                yield
            record = records.pop()
            belongs = not index.is_stale(record) or (yield from index.accepts(record.key, budget))
            if not index.is_open:
                raise CommandError(
                    "UNKNOWN Some documents may be left, because the index or the database has "
                    "changed"
                )
            self._require_writes()
            if belongs:
                self._context.effects.delete(database, record.key)
        return [0]

    def _require_writes(self) -> None:
        """For a command that has waited. The server may have become a replica meanwhile."""
        state, primary = self._context.keyspace.state, self._context.server.primary
        is_read_only = primary.refusal(is_write=True, allows_stale=True)
        if state.is_paused or not state.may_log or is_read_only:
            raise CommandError("UNKNOWN Some documents may be left, because writes have stopped")

    # --- contents ---

    @property
    def _is_for_partition(self) -> bool:
        """Whether the command is the request of a client's node to the leader of a partition."""
        return self._context.database.log is not None

    def _budget(self, steps_max: int) -> Budget:
        if self._context.server.is_in_transaction:
            return Budget(ATOMIC_STEPS_MAX, _TOO_LONG_ATOMIC)
        return Budget(steps_max, _TOO_LONG)

    def _cover[T](
        self,
        definition: Definition,
        local: Callable[[Database], Steps[list[T]]],
        kind: type[T],
        finish: Callable[[list[T]], Steps[Reply | Later]],
    ) -> Outcome:
        """Runs `local` in the database or in all partitions, then `finish` with the results."""
        context, (name, arguments) = self._context, self._command
        database, session, ask = context.database, context.session, self._ask

        def alone() -> Steps[Reply]:
            reply = yield from finish((yield from local(database)))
            assert not isinstance(reply, Later), "only a cluster must wait for a change"
            return reply

        def for_other_node() -> Steps[Reply]:
            results = yield from local(database)
            pieces = [b"*%d\r\n" % len(results)]
            for result in results:
                pieces.append(bulk(msgspec.msgpack.encode(result)))
                if len(results) > 1:
                    yield
            return Parts(pieces)

        if ask is None or self._is_for_partition:
            return Slices(alone() if ask is None else for_other_node())
        if context.server.is_in_transaction:
            raise CommandError(
                f"ERR A transaction or script cannot reach the keys of other nodes. Send "
                f"{name.upper()} on its own"
            )
        command = [arguments[0], definition.digest, *arguments[2:]]
        asked = ask(session, context.commands.originals[name], command)

        async def work() -> Reply:
            results, memory = [], Budget(0, "")
            for data in await asked():
                try:
                    results.append(result := msgspec.msgpack.decode(data, type=kind))
                except ValueError, RecursionError:  # msgspec raises more than `DecodeError`
                    raise CommandError(MALFORMED_REPLY) from None
                if isinstance(result, Part):
                    memory.hold(sum([row.size_bytes for row in result.rows]))
                await context.server.sleep(0)
            reply = await _in_turns(context, finish(results))
            return await reply.work() if isinstance(reply, Later) else reply

        return Later(work)

    def _info(self, arguments: list[bytes]) -> Outcome:
        definition, protocol = self._find(arguments[1]), self._context.session.protocol
        indexes, budget = self._indexes, self._budget(_UNLIMITED)

        def local(database: Database) -> Steps[list[Status]]:
            try:
                for _ in range(_INFO_SLICES):
                    index = indexes.find(definition, database)
                    if index.is_built:
                        index = yield from indexes.catch_up(definition, database, budget)
                        return [status_of(index)]
                    indexes.advance(index)
                    yield
                return [status_of(indexes.find(definition, database))]
            except CommandError as failure:
                if not indexes.has_failed(definition):
                    raise
                return [Status(failure=failure.text)]

        def finish(statuses: list[Status]) -> Steps[Reply]:
            yield from ()
            return describe(definition, statuses, self._cursors.figures(definition.name), protocol)

        return self._cover(definition, local, Status, finish)

    def _reader[T](
        self, definition: Definition, read: Callable[[Current, Budget], Steps[list[T]]]
    ) -> tuple[Callable[[Database], Steps[list[T]]], Budget]:
        """Returns `local` for `_cover`, and the budget that it shares with `finish`."""
        waiting = self._budget(_UNLIMITED)
        budget = waiting if self._context.server.is_in_transaction else self._budget(STEPS_MAX)
        is_first_request = self._is_for_partition and self._command[1][1] == definition.digest
        if is_first_request:
            budget.bytes_max //= _FIRST_REQUEST_SHARES

        def local(database: Database) -> Steps[list[T]]:
            current = partial(self._indexes.catch_up, definition, database, waiting)
            try:
                return (yield from read(current, budget))
            except TooLarge:
                if is_first_request:
                    return []
                raise

        return local, budget

    def _tags(self, arguments: list[bytes]) -> Outcome:
        definition, protocol = self._find(arguments[1]), self._context.session.protocol
        field = definition.schema.fields.get(arguments[2])
        if field is None or field.type is not Type.TAG:
            raise CommandError("No such field" if field is None else "Not a tag field")
        local, budget = self._reader(definition, partial(collect_tags, field))
        finish = partial(combine_tags, protocol=protocol, budget=budget)
        return self._cover(definition, local, list[bytes], finish)

    def _query(self, arguments: list[bytes]) -> Outcome:
        definition = self._find(arguments[1], f"No such index {shown(arguments[1])}")
        is_search, context = self._command[0] == "ft.search", self._context
        if not self._is_for_partition:  # the defaults of the client's node apply to all leaders
            dialect = b"DIALECT", b"%d" % context.settings.search_default_dialect
            timeout = b"TIMEOUT", b"%d" % context.settings.search_timeout_ms
            arguments = [*arguments[:3], *dialect, *timeout, *arguments[3:]]
            self._command = self._command[0], arguments
        draw = context.random.randrange
        request = parse_request(definition.schema, arguments[2:], draw, is_search=is_search)
        until_ms, user = request.timeout_ms and context.now_ms + request.timeout_ms, self._user
        protocol, is_whole = context.session.protocol, self._ask is None
        find_rows, budget = self._reader(
            definition, lambda current, budget: collect(request, current, budget, is_whole)
        )

        def finish(parts: list[Part]) -> Steps[Reply]:
            rows, total = yield from combine(request, parts, budget)
            if request.cursor_rows:
                size = 0
                for row in rows:
                    size += row.size_bytes
                    if budget.spend(2 + len(row.values)):
                        yield
                cursor = Cursor(
                    user, definition.name, definition.prefixes, rows[::-1], total,
                    request.cursor_rows, request.cursor_idle_ms, size,
                )  # fmt: skip
                return (yield from self._read_cursor(cursor, protocol, budget))
            has_scores = is_search and request.has_scores
            return (yield from encode_rows(
                rows, total, protocol, budget, has_keys=is_search, has_scores=has_scores
            ))  # fmt: skip

        return self._cover(
            definition,
            lambda database: self._until(until_ms, find_rows(database)),
            Part,
            lambda parts: self._until(until_ms, finish(parts)),
        )

    def _until[T](self, until_ms: int, steps: Steps[T]) -> Steps[T]:
        """Runs steps, but not beyond a time. 0 means no limit."""
        try:
            while not until_ms or self._context.now_ms <= until_ms:
                next(steps)
                yield
        except StopIteration as stop:
            result: T = stop.value
            return result
        finally:
            steps.close()
        raise CommandError("Timeout limit was reached")

    # --- cursors ---

    def _cursor(self, arguments: list[bytes]) -> Outcome:
        given = Arguments(arguments[1:])
        action = given.word()
        if action not in ("READ", "DEL"):
            raise CommandError("Unknown subcommand")
        given.take("the index")
        cursor = self._cursors.find(given.integer("the cursor"), self._user)
        if cursor is None:
            raise CommandError("Cursor not found" if action == "READ" else "Cursor does not exist")
        self._check_access(cursor.prefixes)
        count = given.integer("COUNT", 1) if given.accept(b"COUNT") else cursor.count
        if given:
            raise CommandError(SYNTAX)
        if action == "DEL":
            self._cursors.close(cursor)
            return OK
        cursor.count = count
        protocol = self._context.session.protocol
        return Slices(self._read_cursor(cursor, protocol, self._budget(STEPS_MAX)))

    def _read_cursor(self, cursor: Cursor, protocol: int, budget: Budget) -> Steps[Reply]:
        rows = self._cursors.take(cursor, self._context.now_ms)
        end = integer(cursor.identifier)
        try:
            reply = yield from encode_rows(rows, cursor.total, protocol, budget)
        except BaseException:  # the next read would skip these rows
            self._cursors.close(cursor)
            raise
        cursor.replied_in_tick = self._context.ticks
        return Parts([b"*2\r\n", *reply.pieces, end])


async def _drop_in_cluster(confirmation: Later, drop: Callable[[], Awaitable[Reply]]) -> Reply:
    """Turns each refusal of `drop` into UNKNOWN, because it may have deleted documents."""
    await confirmation.work()
    try:
        return await drop()
    except CommandError as failure:
        if failure.text.startswith("UNKNOWN"):
            raise
        cause = failure.text.removesuffix("; nothing was done")
        raise CommandError(f"UNKNOWN Some documents may have been deleted: {cause}") from None


async def _in_turns[T](context: Context, steps: Steps[T]) -> T:
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result
        await context.server.sleep(0)


def _text(name: bytes) -> str:
    return name.decode("latin-1")


def _owner_of(alias: bytes, sources: _Sources) -> str | None:
    found = (name for name, source in sources.items() if alias in decode_stored(source).aliases)
    return next(found, None)


def _unchanged(definition: Definition, sources: _Sources) -> Stored:
    """Returns the stored form of a definition, which must still have the same schema."""
    source = sources.get(_text(definition.name))
    if source is None:
        raise CommandError(_UNKNOWN_INDEX)
    stored = decode_stored(source)
    if stored.arguments != definition.stored.arguments:
        raise CommandError("TRYAGAIN Another client has changed the index at the same time")
    return stored


def _resolved(name: bytes, definition: Definition, sources: _Sources) -> Stored:
    """Like `_unchanged`. If `name` is an alias, it must still belong to the definition."""
    stored = _unchanged(definition, sources)
    if name != definition.name and name not in stored.aliases:
        raise CommandError(_ALIAS_CHANGED)
    return stored
