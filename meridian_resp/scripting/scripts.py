"""The cached scripts of this node, and the running script or function.

A script runs completely within one tick, so all its writes are in one batch of the log. After
`busy-reply-threshold`, other clients get BUSY, and the script can be killed while it has not
written data. If it writes more than `transaction-size-max-bytes`, it ends and its tick is undone.
"""

import hashlib
import logging
import math
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, Protocol

import attrs

from meridian_resp.commands.arguments import integer_argument, shown
from meridian_resp.commands.needs import kinds_needed_whole
from meridian_resp.errors import (
    BUSY,
    BUSY_FUNCTION,
    NO_REPLICAS,
    OUT_OF_MEMORY,
    CommandError,
    writes_refused,
)
from meridian_resp.keyspace.on_disk import Need
from meridian_resp.protocol.inline import split_inline
from meridian_resp.scripting.interpreter import LOAD_TIMEOUT, CompileError, Failure, Interpreter
from meridian_resp.scripting.interpreter import OUT_OF_MEMORY as SCRIPT_OUT_OF_MEMORY
from meridian_resp.session.script_port import ScriptFlag

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.session.context import Context

logger = logging.getLogger(__name__)

#: Maximum number of scripts cached by EVAL. The least recently used is removed, as in Redis 7.4.
EVALUATED_MAX: Final = 500
#: Interval for serving other clients while a long script runs.
SERVING_PAUSE_S: Final = 0.001
NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."
TOO_MANY_KEYS: Final = "ERR Number of keys can't be greater than number of args"
NEGATIVE_KEYS: Final = "ERR Number of keys can't be negative"
#: Length of a SHA-1 digest in hexadecimal. Redis checks it before the other arguments.
_DIGEST_LENGTH: Final = 40
_KEY_COUNTS: Final = {b"%d" % count: count for count in range(1, 20)}
NOTHING_RUNS: Final = "NOTBUSY No scripts in execution right now."
HAS_WRITTEN: Final = (
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can "
    "either wait the script termination or kill the server in a hard way using the SHUTDOWN "
    "NOSAVE command."
)
KILLED: Final = b"ERR Script killed by user with SCRIPT KILL..."
STOPPED: Final = b"ERR The server is stopping"
READ_ONLY_CALL: Final = "ERR Can not execute a script with write flag using *_ro command."
NOT_IN_CLUSTERS: Final = "ERR Can not run script on cluster, 'no-cluster' flag is set."
FLAGS: Final = {flag.name.lower().replace("_", "-"): flag for flag in ScriptFlag if flag.name}


@attrs.define(eq=False)
class Script:
    """A compiled script, or a function of a library.

    Attributes:
        name: for a script, its SHA-1 digest.
        flags: None for a script without a `#!lua` line.
        function: belongs to one interpreter; None if it must be compiled again.
        whole_kinds: see `kinds_needed_whole`; None before the first run.
    """

    name: str
    source: bytes
    flags: ScriptFlag | None
    function: object | None = None
    is_function: bool = False
    whole_kinds: frozenset[int] | None = None

    @property
    def busy_error(self) -> str:
        return BUSY_FUNCTION if self.is_function else BUSY

    @property
    def allows_oom(self) -> bool:
        """Whether the script may run commands that need memory after `maxmemory` is reached."""
        return self.flags is not None and ScriptFlag.ALLOW_OOM in self.flags


@attrs.define(eq=False)
class Run:
    """A running script."""

    script: Script
    command: list[bytes]
    key_count: int
    is_read_only: bool
    started_s: float
    #: Time at which other clients are served next.
    serve_at_s: float
    #: It is a command of EXEC.
    is_queued: bool
    #: The script has called a write command.
    has_written: bool = False
    #: Other clients have been served while it runs.
    is_busy: bool = False
    #: The error with which the script must end.
    end: bytes | None = None


class Caller(Protocol):
    """Executes the commands of scripts, and serves other clients while a long one runs."""

    #: Scripts may call DEBUG.
    allows_debug: bool

    def begin(self, run: Run) -> None:
        """Must be called before a script, which runs for the current client.

        Raises:
            NotInMemory: the script must wait for the next tick.
        """

    def end(self, run: Run, took_s: float) -> None:
        """Must be called after a script."""

    def call(self, arguments: list[bytes]) -> bytes:
        """See `Host.call`."""

    def set_protocol(self, version: int) -> None:
        """See `Host.set_protocol`."""

    def may_call(self, arguments: list[bytes]) -> bool | None:
        """See `Host.may_call`."""

    def serve_others(self) -> None:
        """Serves the other clients, most of them with BUSY."""


class Scripts:
    """Implements `ScriptPort`, and `Host` for the running script.

    On a cluster node, `keep_alive` prevents elections while a long script runs.
    """

    def __init__(
        self,
        context: Context,
        settings: Settings,
        caller: Caller,
        monotonic: Callable[[], float],
        rng: random.Random,
        keep_alive: Callable[[], None] | None,
    ) -> None:
        self._context = context
        self._settings = settings
        self._caller = caller
        self._monotonic = monotonic
        self._random = rng
        self._keep_alive = keep_alive
        #: Scripts by SHA-1 digest in lower case.
        self._scripts: dict[str, Script] = {}
        #: Digests of scripts that were only added by EVAL, least recently used first.
        self._evaluated: dict[str, None] = {}
        #: Compiled scripts by their text, and by their digest.
        self._named: tuple[dict[bytes, Script], dict[bytes, Script]] = ({}, {})
        self._interpreter: Interpreter | None = None
        self.running: Run | None = None
        #: A script was abandoned. Later ones must not delay the stop either.
        self._is_stopping = False
        #: A stop was requested. A script is abandoned when it reaches `busy-reply-threshold`.
        self._is_stop_wanted = False
        #: When the code of a library must have ended; None unless one is being loaded.
        self._load_until_s: float | None = None
        self.call = caller.call
        self.set_protocol = caller.set_protocol
        self.may_call = caller.may_call

    def __len__(self) -> int:
        return len(self._scripts)

    @property
    def memory_bytes(self) -> int:
        """Memory used by Lua."""
        return 0 if self._interpreter is None else self._interpreter.memory_bytes

    @property
    def is_running(self) -> bool:
        return self.running is not None

    @property
    def busy_error(self) -> str:
        return BUSY if self.running is None else self.running.script.busy_error

    def new_interpreter(self) -> Interpreter:
        return Interpreter(self, self._random.getrandbits(31))

    # --- scripts ---

    def load(self, source: bytes) -> bytes:
        digest = hashlib.sha1(source, usedforsecurity=False).hexdigest()
        if digest not in self._scripts:
            self._add(digest, source)
        self._evaluated.pop(digest, None)
        return digest.encode()

    def remember(self, source: bytes) -> None:
        if source not in self._named[False]:
            self._find(source, is_digest=False)

    def source(self, digest: bytes) -> bytes | None:
        script = self._scripts.get(digest.decode("latin-1").lower())
        return None if script is None else script.source

    def source_bytes(self) -> int:
        return sum([len(script.source) for script in self._scripts.values()])

    def whole_kinds(self, given: bytes, *, is_digest: bool) -> frozenset[int]:
        digest = (
            given.decode("latin-1").lower()
            if is_digest
            else hashlib.sha1(given, usedforsecurity=False).hexdigest()
        )
        script = self._scripts.get(digest)
        if script is None:
            return frozenset() if is_digest else kinds_needed_whole(given, self._context.commands)
        return self.whole_kinds_of(script)

    def whole_kinds_of(self, script: Script) -> frozenset[int]:
        if script.whole_kinds is None:
            script.whole_kinds = kinds_needed_whole(script.source, self._context.commands)
        return script.whole_kinds

    def flags(self, given: bytes, *, is_digest: bool) -> ScriptFlag:
        source = self.source(given) if is_digest else given
        try:
            return flags_of(source or b"") or ScriptFlag(0)
        except CommandError:
            return ScriptFlag(0)

    def has(self, digest: bytes) -> bool:
        return digest.decode("latin-1").lower() in self._scripts

    def flush(self) -> None:
        self._close_interpreter()
        self._scripts.clear()
        self._evaluated.clear()

    def _close_interpreter(self) -> None:
        for script in self._scripts.values():
            script.function = None
        self._forget_names()
        if self._interpreter is not None:
            self._interpreter.close()
            self._interpreter = None

    def _find(self, given: bytes, *, is_digest: bool) -> Script:
        """Returns the compiled script with this text or digest. Raises CommandError."""
        if is_digest:
            script = self._scripts.get(given.decode("latin-1").lower())
            if script is None:
                raise CommandError(NO_SCRIPT)
        else:
            digest = hashlib.sha1(given, usedforsecurity=False).hexdigest()
            script = self._scripts.get(digest)
            if script is None:
                script = self._add(digest, given)
                self._evaluated[digest] = None
                if len(self._evaluated) > EVALUATED_MAX:
                    oldest = next(iter(self._evaluated))
                    del self._evaluated[oldest], self._scripts[oldest]
                # The next use of each script then comes here, and updates the order. Later uses do
                # not, so the order is approximate.
                self._forget_names()
        if script.name in self._evaluated:
            self._evaluated[script.name] = self._evaluated.pop(script.name)
        self._compile(script)
        # Cache only lower-case digests, because the many mixed-case spellings of a digest could
        # fill the memory.
        if not is_digest or given == given.lower():
            self._named[is_digest][given] = script
        return script

    def _forget_names(self) -> None:
        self._named = ({}, {})

    def _add(self, digest: str, source: bytes) -> Script:
        """Compiles and caches a script. Raises CommandError."""
        script = self._scripts[digest] = Script(digest, source, flags_of(source))
        try:
            self._compile(script)
        except BaseException:
            del self._scripts[digest]
            raise
        return script

    def _compile(self, script: Script) -> None:
        """Compiles a script unless the interpreter has it. Raises CommandError."""
        interpreter = self._interpreter
        if interpreter is None or interpreter.is_exhausted:
            self._close_interpreter()
            interpreter = self._interpreter = self.new_interpreter()
        if script.function is None:
            source = script.source
            # The first line is not Lua. Its line end remains, so that line numbers are unchanged.
            body = source if script.flags is None else source[source.index(b"\n") :]
            try:
                script.function = interpreter.compile(body)
            except CompileError as failure:
                raise CommandError(
                    f"ERR Error compiling script (new function): {failure}"
                ) from None

    # --- running ---

    def evaluate(self, command: list[bytes], *, is_digest: bool, is_read_only: bool) -> bytes:
        if is_digest and len(command[1]) != _DIGEST_LENGTH:
            raise CommandError(NO_SCRIPT)
        count = _KEY_COUNTS.get(command[2]) or integer_argument(command[2])
        if not 0 <= count <= len(command) - 3:
            raise CommandError(NEGATIVE_KEYS if count < 0 else TOO_MANY_KEYS)
        script = self._named[is_digest].get(command[1])
        interpreter = self._interpreter
        if script is None or interpreter is None or interpreter.is_exhausted:
            script = self._find(command[1], is_digest=is_digest)
            interpreter = self._interpreter
            assert interpreter is not None, "it has compiled the script"
        return self.run(interpreter, script, command, count, is_read_only)

    def run(
        self,
        interpreter: Interpreter,
        script: Script,
        command: list[bytes],
        key_count: int,
        is_read_only: bool,
    ) -> bytes:
        """Runs a script or function for the current client. Raises CommandError or NotInMemory."""
        if script.flags is not None:
            is_read_only = self._check_flags(script.flags, is_read_only=is_read_only)
        context = self._context
        # In a transaction, a load stalls all clients. EXEC has loaded what it could predict.
        is_queued = context.server.is_in_transaction
        whole = () if is_queued else self.whole_kinds_of(script)
        for key in command[3 : 3 + key_count]:
            context.database.prepare(key, Need.UNKNOWN, whole, is_written=not is_read_only)
        threshold_ms = self._settings.busy_reply_threshold_ms
        now_s = self._monotonic()
        busy_at_s = now_s + threshold_ms / 1000 if threshold_ms else math.inf
        run = Run(script, command, key_count, is_read_only, now_s, busy_at_s, is_queued)
        protocol = self._context.session.protocol
        self._caller.begin(run)
        self.running = run
        try:
            return interpreter.run(script.function, protocol, key_count, command[3:])
        except Failure as failure:
            text = failure.text.decode("utf-8", "surrogateescape")
            if run.has_written and failure.text == SCRIPT_OUT_OF_MEMORY:
                # The limit may have been reached by the reply of a write, or after the last line.
                text += ". Its writes are not undone."
            if failure.place is not None:
                text += f" script: {script.name}, on {shown(failure.place)}."
            raise CommandError(text, is_counted=failure.is_counted) from None
        finally:
            self.running = None
            self._caller.end(run, self._monotonic() - now_s)

    def _check_flags(self, flags: ScriptFlag, *, is_read_only: bool) -> bool:
        """Returns whether a script must not write. Raises CommandError if it must not run."""
        if ScriptFlag.NO_CLUSTER in flags and self._context.server.cluster is not None:
            raise CommandError(NOT_IN_CLUSTERS)
        if self._settings.replicaof is not None and (
            refusal := self._context.server.primary.refusal(
                is_write=ScriptFlag.NO_WRITES not in flags,
                allows_stale=ScriptFlag.ALLOW_STALE in flags,
            )
        ):
            raise CommandError(refusal)
        if ScriptFlag.NO_WRITES in flags:
            return True
        if is_read_only:
            raise CommandError(READ_ONLY_CALL)
        if self._context.server.redis_replicas.is_lacking:
            raise CommandError(NO_REPLICAS)
        is_exceeded = self._context.keyspace.memory_limit.is_exceeded
        if is_exceeded and ScriptFlag.ALLOW_OOM not in flags:
            raise CommandError(OUT_OF_MEMORY)
        return False

    @contextmanager
    def loading(self, timeout_s: float | None) -> Iterator[None]:
        """Limits how long a library's code may run while loading. No clients are served then."""
        self._load_until_s = math.inf if timeout_s is None else self._monotonic() + timeout_s
        try:
            yield
        finally:
            self._load_until_s = None

    def interrupt(self) -> bytes | None:
        run = self.running
        if self._keep_alive is not None:
            self._keep_alive()
        if self._load_until_s is not None:
            return LOAD_TIMEOUT if self._monotonic() > self._load_until_s else None
        if run is None:
            return None  # the hook also fires while a script is being compiled
        if run.has_written and (refusal := self._context.keyspace.limit_transaction()):
            return refusal.encode()
        is_due = self._monotonic() >= run.serve_at_s
        if self._is_stopping or (is_due and self._is_stop_wanted):
            self.abandon()
        if self._is_stopping or not is_due:
            return run.end
        if not run.is_busy:
            run.is_busy = True
            logger.warning(
                "A script has been running for more than %d ms. %s KILL ends it unless it "
                "has written data. Its name is %s",
                self._settings.busy_reply_threshold_ms,
                "FUNCTION" if run.script.is_function else "SCRIPT",
                run.script.name,
            )
        self._caller.serve_others()
        run.serve_at_s = self._monotonic() + SERVING_PAUSE_S
        return run.end

    def kill(self, *, is_function: bool) -> None:
        if self.running is None:
            raise CommandError(NOTHING_RUNS)
        if self.running.has_written:
            raise CommandError(HAS_WRITTEN)
        if self.running.script.is_function is not is_function:
            raise CommandError(self.busy_error)
        logger.warning("A client kills the script %s", self.running.script.name)
        self.running.end = KILLED

    def allow_debug(self, is_allowed: bool) -> None:
        self._caller.allows_debug = is_allowed

    def abandon(self) -> None:
        self._is_stop_wanted = True
        if self.running is not None:
            if self.running.has_written or self.running.is_queued:
                self._context.keyspace.abandon_tick(
                    writes_refused("a script was ended because the server is stopping")
                )
            self.running.end, self._is_stopping = STOPPED, True


def flags_of(source: bytes) -> ScriptFlag | None:
    """Returns the flags in the `#!lua` line of a script; None if it has no such line.

    Raises:
        CommandError: the line is invalid.
    """
    if not source.startswith(b"#!"):
        return None
    line, line_end, _ = source.partition(b"\n")
    if not line_end:
        raise CommandError("ERR Invalid script shebang")
    words = split_inline(line)
    if not words:
        raise CommandError("ERR Invalid engine in script shebang")
    engine, *options = [shown(word) for word in words]
    if engine != "#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {engine}")
    flags = ScriptFlag(0)
    for option in options:
        name, _, value = option.partition("=")
        if name != "flags" or "=" not in option:
            raise CommandError(f"ERR Unknown lua shebang option: {option}")
        for flag in value.split(",") if value else ():
            if flag not in FLAGS:
                raise CommandError(f"ERR Unexpected flag in script shebang: {flag}")
            flags |= FLAGS[flag]
    return flags
