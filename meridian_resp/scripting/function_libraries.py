"""Implements FCALL and the subcommands of FUNCTION, after their arguments are parsed.

Cluster clients send each change to every node, but all nodes share their libraries. So on a
cluster node it is not an error to load the same code again, or to delete a missing library.
"""

from typing import TYPE_CHECKING

from meridian_resp.errors import BUSY, CommandError
from meridian_resp.keyspace.jobs import finish
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.protocol.replies import (
    OK,
    Array,
    Map,
    Reply,
    SetReply,
    bulk,
    bulks,
    integer,
    simple,
    text,
)
from meridian_resp.scripting.catalog import Catalog, Function, Sources, library_name
from meridian_resp.scripting.library_store import FUNCTIONS, LibraryStore
from meridian_resp.scripting.scripts import FLAGS, NEGATIVE_KEYS, TOO_MANY_KEYS, Script, Scripts
from meridian_resp.session.outcomes import Later
from meridian_resp.session.script_port import ScriptFlag
from meridian_resp.transfer.payloads import write_libraries

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from meridian_resp.keyspace.glob import Matcher
    from meridian_resp.session.context import Context
    from meridian_resp.session.outcomes import Outcome


class FunctionLibraries:
    """Implements `FunctionPort`. `sync` fsyncs the log."""

    def __init__(
        self, context: Context, scripts: Scripts, sync: Callable[[], Awaitable[object]]
    ) -> None:
        self._context = context
        self._scripts = scripts
        self._is_shared = context.server.cluster is not None
        self.catalog = Catalog(scripts)
        own = context.keyspace.numbered.libraries
        self.store = LibraryStore(context, FUNCTIONS, own, self.catalog.checked_joined, sync)

    def call(self, command: list[bytes], *, is_read_only: bool) -> bytes:
        function = self.catalog.functions(self.store.sources()).get(command[1].lower())
        if function is None:
            self.store.all_sources()  # it may be on its way to the map
            # The functions of a library that does not load are unknown.
            reasons = list(self.catalog.failures.values())[:1]
            raise CommandError(". ".join(["ERR Function not found", *reasons]))
        count = parse_int64(command[2])
        if count is None:
            raise CommandError("ERR Bad number of keys provided")
        if not 0 <= count <= len(command) - 3:
            raise CommandError(NEGATIVE_KEYS if count < 0 else TOO_MANY_KEYS)
        return self.catalog.call(function, command, count, is_read_only=is_read_only)

    def whole_kinds(self, name: bytes) -> frozenset[int]:
        function = self._find(name)
        return frozenset() if function is None else self._scripts.whole_kinds_of(function)

    def flags(self, name: bytes) -> ScriptFlag:
        function = self._find(name)
        return function.flags if function and function.flags else ScriptFlag(0)

    def _find(self, name: bytes) -> Script | None:
        try:
            return self.catalog.functions(self.store.sources()).get(name.lower())
        except CommandError:
            return None  # the call reports it

    # --- changes ---

    def load(self, code: bytes, *, may_replace: bool) -> Outcome:
        name = library_name(code)

        def edit(present: Sources) -> Sources:
            if not may_replace and self._conflicts(present, name, code):
                raise CommandError(f"ERR Library '{name}' already exists")
            self.catalog.compile_new({name: code}, present)
            return self.catalog.checked({**present, name: code})

        return self.store.change(edit, text(name))

    def restore(self, codes: Sequence[bytes], policy: bytes) -> Outcome:
        new: dict[str, bytes] = {}
        for code in codes:
            name = library_name(code)
            if name in new:
                raise CommandError(f"ERR Library '{name}' already exists")
            new[name] = code

        def edit(present: Sources) -> Sources:
            for name, code in new.items():
                if policy == b"APPEND" and self._conflicts(present, name, code):
                    raise CommandError(f"ERR Library {name} already exists")
            self.catalog.compile_new(new, present)
            return self.catalog.checked(new if policy == b"FLUSH" else {**present, **new})

        return self.store.change(edit, OK, is_appending=policy == b"APPEND")

    def _conflicts(self, present: Sources, name: str, code: bytes) -> bool:
        return name in present and not (self._is_shared and present[name] == code)

    def delete(self, name: str) -> Outcome:
        def edit(present: Sources) -> Sources:
            if name not in present and not self._is_shared:
                raise CommandError("ERR Library not found")
            return {other: code for other, code in present.items() if other != name}

        return self.store.change(edit, OK)

    # --- descriptions ---

    def codes(self) -> list[bytes]:
        return list(self.store.all_sources().values())

    def source_bytes(self) -> int:
        try:
            return sum(map(len, self.store.sources().values()))
        except CommandError:
            return 0

    def dump(self) -> Outcome:
        def reply() -> bytes:
            return bulk(finish(write_libraries(self.codes())))

        async def work() -> bytes:
            await self.store.wait_complete()
            return reply()

        may_wait = self._is_shared and not self._context.server.is_in_transaction
        return Later(work) if may_wait else reply()

    def counts(self) -> tuple[int, int]:
        sources = self.store.sources()
        return len(sources), len(self.catalog.functions(sources))

    def describe(self, matches: Matcher | None, *, with_code: bool) -> Reply:
        described: list[Reply] = []
        sources = self.store.sources()
        self.catalog.functions(sources)
        for name, code in sources.items():
            if matches is None or matches(name.lower().encode()):
                found = [] if name in self.catalog.failures else self.catalog.functions_in(code)
                functions = Array([_describe(one) for one in found])
                more = {"library_code": bulk(code)} if with_code else {}
                described.append(
                    _map(library_name=text(name), engine=text("LUA"), functions=functions, **more)
                )
        return Array(described)

    def statistics(self) -> Reply:
        run, running = self._scripts.running, None
        if run is not None:
            if not run.script.is_function:
                raise CommandError(BUSY)
            duration_ms = int(1000 * (self._context.server.monotonic() - run.started_s))
            running = _map(
                name=text(run.script.name),
                command=bulks(run.command),
                duration_ms=integer(duration_ms),
            )
        libraries, functions = map(integer, self.counts())
        counts = _map(libraries_count=libraries, functions_count=functions)
        return _map(running_script=running, engines=_map(LUA=counts))


def _describe(function: Function) -> Map:
    flags, description = function.script.flags, function.description
    return _map(
        name=text(function.script.name),
        description=None if description is None else bulk(description),
        flags=SetReply([simple(name) for name, flag in FLAGS.items() if flags and flag in flags]),
    )


def _map(**fields: Reply) -> Map:
    return Map([(text(name), value) for name, value in fields.items()])
