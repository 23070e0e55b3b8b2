"""The Lua runtime for scripts, with a sandbox, a memory limit, and a way to end a script.

If Lua runs out of memory while Python calls it, Lua's `longjmp` skips Python's stack frames. So
Python must never call Lua without sufficient free memory: `_require_room` checks this first, and
ends the script if necessary. For the same reason, slots of the Lua registry are allocated in
advance for the objects that Lua passes to Python.

Two more rules protect the memory of the process:

* No Python object may become garbage in Lua. Its finalizer fails at Lua's limit of nested calls,
  and that error could skip Python's stack frames too. So all errors share one exception.
* No Lua object may outlive the call that passed it to Python. Lupa releases it through the calling
  coroutine, which may be freed by then. So no traceback may refer to the arguments of a call.
"""

import hashlib
import logging
from contextlib import suppress
from importlib.resources import files
from typing import Any, Final, NoReturn, Protocol

import attrs
from lupa import lua51

from meridian_resp import REDIS_VERSION
from meridian_resp.protocol.replies import OK
from meridian_resp.scripting.conversions import (
    STRING_BYTES,
    argument_bytes,
    estimate_memory,
    value_of,
)
from meridian_resp.scripting.count_hook import CountHook
from meridian_resp.scripting.tail_calls import without_tail_calls
from meridian_resp.session.reply_limit import is_refused_in_script

logger = logging.getLogger(__name__)
#: Log messages of scripts.
scripts = logging.getLogger("meridian.scripts")

#: Maximum memory of a script, including garbage.
MEMORY_BYTES_MAX: Final = 256 << 20
#: Maximum length of Lua code; see varargs.lua.
CODE_BYTES_MAX: Final = 1 << 30
#: Reserved for values that Python passes to Lua. One of them may be string number 2**22 + 1, for
#: which Lua allocates a new string table of 64 MB.
_RESERVE_BYTES: Final = 72 << 20
#: If Lua uses more memory than this between two scripts, garbage is collected.
_COLLECT_BYTES: Final = 32 << 20
#: With more keys and arguments than this, they are passed as tables, since Lua's stack is limited.
_PASSED_DIRECTLY_MAX: Final = 50
#: Slots of the Lua registry that are allocated in advance. Each argument of a call to Python may
#: need one, and Lua passes at most 8000 arguments.
_FREE_SLOTS: Final = 8200
#: Each compiled function takes one of these slots. After this many they are allocated again.
_TAKEN_SLOTS_MAX: Final = 150
#: Stack space for several copies of 8000 arguments.
_ARGUMENTS_BYTES: Final = 1 << 20
#: Arguments and replies up to this size always fit into the reserve, and need no memory check.
_LONG_BYTES: Final = 1 << 16
#: A script checks after this number of commands whether it must end.
_CALLS_PER_CHECK: Final = 8
#: Longer messages of `redis.log` are cut. Logging needs up to 16 times their size.
_LOGGED_BYTES_MAX: Final = 1 << 20
_BULK, _INTEGER, _MINUS, _LINE_FEED = b"$:-\n"
_LEVELS: Final = (logging.DEBUG, logging.INFO, logging.INFO, logging.WARNING)
_CHUNK_NAME: Final = b"@meridian"
#: Read at import, because another release may be installed before the first script runs.
_SOURCES: Final = {
    file.name: file.read_bytes()
    for directory in (files(__package__), files(__package__) / "libraries")
    for file in directory.iterdir()
    if file.name.endswith(".lua")
}
OUT_OF_MEMORY: Final = b"ERR The script exceeds the memory limit of scripts (%d MB)" % (
    MEMORY_BYTES_MAX >> 20
)
LOAD_TIMEOUT: Final = b"ERR FUNCTION LOAD timeout"
BAD_ARGUMENTS: Final = b"ERR Lua redis lib command arguments must be strings or integers"
NO_ARGUMENTS: Final = b"ERR Please specify at least one argument for this redis lib call"
UNKNOWN_TO_ACL: Final = b"ERR Invalid command passed to redis.acl_check_cmd()"


class Host(Protocol):
    """The server's callbacks for the running script."""

    def call(self, arguments: list[bytes]) -> bytes:
        """Executes a command; returns its reply or error in the script's protocol version."""

    def interrupt(self) -> bytes | None:
        """Called frequently. Returns an error if the script must end."""

    def set_protocol(self, version: int) -> None:
        """Sets the protocol version of replies."""

    def may_call(self, arguments: list[bytes]) -> bool | None:
        """Returns whether the client may execute a command; None if there is no such command."""


class Raised(Exception):
    """Passes an error through Lua.

    Attributes:
        text: code and message.
        is_final: the script ends even if it catches the error.
    """

    def __init__(self, text: bytes, *, is_final: bool = False) -> None:
        super().__init__(text)
        self.text = text
        self.is_final = is_final


class CompileError(Exception):
    """A script is not valid Lua; has the message of the compiler."""


@attrs.frozen
class Failure(Exception):
    """A script has raised or returned an error.

    Attributes:
        text: code and message.
        place: `@user_script:line` where it was raised; None if it was returned or is unknown.
        is_counted: it is the error of a command and was already counted.
    """

    text: bytes
    place: bytes | None = None
    is_counted: bool = False


@attrs.frozen
class Registered:
    """A function of a library. `function` is for `Interpreter.run`."""

    name: str
    function: object
    description: bytes | None
    flags: list[str]


class Interpreter:
    """Compiles and runs scripts. If `is_exhausted` is set, close and replace the interpreter.

    Args:
        host: serves the running script.
        seed: seed for the random numbers of scripts.
    """

    def __init__(self, host: Host, seed: int) -> None:
        self._host = host
        self._seed = seed
        #: The memory limit was lifted to end a script that exceeded it.
        self.is_exhausted = False
        #: The error with which the hook has ended a script. `is_exhausted` is then set too.
        self._stop_reason: bytes | None = None
        self._lua = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_filter=_refuse_attribute,
            max_memory=MEMORY_BYTES_MAX + _RESERVE_BYTES,
        )
        self._collect_at = _COLLECT_BYTES
        self._calls = 0
        self._raised = Raised(b"")
        #: Python passes no values to Lua above this memory use.
        self._memory_until = MEMORY_BYTES_MAX
        self._taken_slots = 0
        self._hook = CountHook(self._lua, self._must_stop)
        self._allocate_slots()
        self._null = self._lua.eval(b"newproxy()")
        contents = self._lua.table()
        self._compile, self._load_library, self._run_with, self._run, ok = self._lua.execute(
            _SOURCES["sandbox.lua"],
            self._functions(),
            self._libraries(contents),
            self._lua.execute(_SOURCES["registration.lua"], name=_CHUNK_NAME),
            self._lua.execute(_SOURCES["varargs.lua"], CODE_BYTES_MAX, name=_CHUNK_NAME),
            self._null,
            contents,
            REDIS_VERSION.encode(),
            _version_number(),
            name=_CHUNK_NAME,
        )
        #: The Lua values of the most frequent replies.
        self._short_replies = {OK: ok, b"$-1\r\n": False, b":0\r\n": 0, b":1\r\n": 1}
        self._lua.gccollect()  # Python objects that only the setup has needed
        self._hook.start()

    def _functions(self) -> object:
        """Returns the Python functions for the sandbox."""
        return self._lua.table_from(
            {
                b"call": self._call,
                b"check_copies": self._check_copies,
                b"error_text": self._error_text,
                b"interrupt": self._interrupt,
                b"log": self._log,
                b"may_call": self._may_call,
                b"out_of_memory": OUT_OF_MEMORY,
                b"raised": self._raised,
                b"require_stack_room": self._require_stack_room,
                b"seed": lambda: self._seed,
                b"set_protocol": self._host.set_protocol,
                b"sha1hex": self._sha1hex,
            }
        )

    def _libraries(self, contents: object) -> object:
        def load(name: str, *arguments: object) -> object:
            source = _SOURCES[f"{name}.lua"]
            return self._lua.execute(source, *arguments, name=_CHUNK_NAME)

        guarded, floats = load("guarded"), load("floats")
        return self._lua.table_from(
            {
                b"bit": load("bit"),
                b"cjson": load("cjson", guarded, self._null, contents),
                b"cmsgpack": load("cmsgpack", guarded, floats, contents),
                b"struct": load("struct", guarded, floats),
            }
        )

    @property
    def memory_bytes(self) -> int:
        """Memory used by Lua."""
        return int(self._lua.get_memory_used(total=True))

    def compile(self, source: bytes) -> object:
        """Compiles a script to a function. Raises CompileError."""
        self._make_room(2 * len(source))
        try:
            result = self._compile(without_tail_calls(source))
        except lua51.LuaMemoryError:
            result, self.is_exhausted = None, True
        self.check_kept_memory()
        if self.is_exhausted:
            raise CompileError("not enough memory")
        if result.__class__ is tuple:
            raise CompileError(result[1].decode("utf-8", "surrogateescape"))
        self._take_slots(1)
        return result

    def load_library(self, source: bytes) -> list[Registered]:
        """Runs the code of a library. Raises CompileError or Failure."""
        self._make_room(2 * len(source))
        try:
            result = self._load_library(without_tail_calls(source))
            self._require_room()
        except lua51.LuaMemoryError, Raised:
            self.is_exhausted = True
            raise Failure(OUT_OF_MEMORY) from None
        except lua51.LuaError:
            # The timeout hook has fired in the sandbox's code instead of the library's code.
            self.is_exhausted = True
            raise Failure(LOAD_TIMEOUT) from None
        if result.__class__ is tuple:
            is_loaded, message = result
            if is_loaded is None:
                raise CompileError(message.decode("utf-8", "surrogateescape"))
            text = message.removeprefix(b"-").removesuffix(b"\r\n")
            self.is_exhausted |= text == OUT_OF_MEMORY
            raise Failure(text)
        functions = [
            Registered(
                one[b"function_name"].decode(),
                one[b"callback"],
                one[b"description"],
                [flag.decode() for flag in one[b"flags"]],
            )
            for one in result.values()
        ]
        self._take_slots(len(functions))
        self.check_kept_memory()  # long code has raised the limit
        if self.is_exhausted:
            raise Failure(OUT_OF_MEMORY)
        return functions

    def run(self, function: object, protocol: int, key_count: int, words: list[bytes]) -> bytes:
        """Runs a script with keys and arguments; returns the encoded reply. Raises Failure."""
        size = STRING_BYTES * len(words)
        for word in words:
            size += len(word)
        if size > _LONG_BYTES or self._lua.get_memory_used() > self._collect_at:
            self._make_room(size)
        try:
            if len(words) <= _PASSED_DIRECTLY_MAX:
                result = self._run_with(function, protocol, key_count, *words)
            else:
                keys, arguments = map(self._lua.table_from, (words[:key_count], words[key_count:]))
                result = self._run(function, protocol, keys, arguments)
        except lua51.LuaMemoryError:
            self.is_exhausted = True
            raise Failure(OUT_OF_MEMORY) from None
        except lua51.LuaError as failure:
            # The script was ended after its last line, while its result was converted.
            text = self._stop_reason or b"ERR " + str(failure).encode("utf-8", "surrogateescape")
            raise Failure(text) from None
        if result.__class__ is bytes:
            return result
        reply, is_counted, *place = result
        text = reply[1:-2] if reply[0] == _MINUS else reply
        if text == OUT_OF_MEMORY:
            self.is_exhausted = True
            text = self._stop_reason or text  # the last instruction of a stopped script has failed
        raise Failure(text, place[0] if place else None, is_counted)

    # --- memory ---

    def close(self) -> None:
        """Breaks the reference cycles through Lua, which would keep all its memory forever."""
        self._hook.close()
        self._lua.set_max_memory(0)
        # The traceback of the shared exception refers to the runtime. Lupa keeps that exception
        # until one is not caught in Lua.
        with suppress(Raised, lua51.LuaError):
            self._lua.execute(b"local call = ... call()", self._call, name=_CHUNK_NAME)
        self._raised.__traceback__ = None
        self._lua.gccollect()
        vars(self).clear()

    def check_kept_memory(self) -> None:
        """Sets `is_exhausted` if compiled code and variables of libraries exceed the limit."""
        if self._lua.get_memory_used() > MEMORY_BYTES_MAX:
            self._collect()
            self.is_exhausted |= self._lua.get_memory_used() > MEMORY_BYTES_MAX

    def _collect(self) -> None:
        """Collects garbage without a memory limit.

        Lua may allocate a smaller string table, and ends the process if that fails.
        """
        limit = self._lua.get_max_memory(total=True)
        self._lua.set_max_memory(0)
        self._lua.gccollect()
        self._lua.set_max_memory(limit, total=True)

    def _take_slots(self, count: int) -> None:
        self._taken_slots += count
        if self._taken_slots >= _TAKEN_SLOTS_MAX:
            self._taken_slots = 0
            self._allocate_slots()

    def _allocate_slots(self) -> None:
        """Grows the registry. Each reference takes a slot, which is free again afterwards."""
        references = [self._lua.globals() for _ in range(_FREE_SLOTS)]
        del references

    def _make_room(self, size: int) -> None:
        """Ensures that there is enough memory for values that Python passes to Lua."""
        lua = self._lua
        if lua.get_memory_used() > self._collect_at:
            self._collect()
            # Garbage must not fill the reserve.
            doubled = min(2 * lua.get_memory_used(), MEMORY_BYTES_MAX)
            self._collect_at = max(_COLLECT_BYTES, doubled)
        limit = MEMORY_BYTES_MAX + (4 * size if size > _LONG_BYTES else 0)
        if limit != self._memory_until:
            # 2**23 strings of 36 bytes take 288 MB, which is 9/8 of the usual limit. From there
            # on, the string table doubles with the limit.
            doublings = (limit // (MEMORY_BYTES_MAX * 9 // 8)).bit_length()
            lua.set_max_memory(limit + (_RESERVE_BYTES << doublings))
            self._memory_until = limit

    def _require_room(self, size: int = 0) -> None:
        """Ends the script unless Python can safely pass `size` bytes to Lua."""
        lua = self._lua
        if lua.get_memory_used() + size > self._memory_until:
            self._lift_limit()
            raise self._share_error(Raised(OUT_OF_MEMORY, is_final=True))

    def _require_stack_room(self) -> None:
        """Ends the script unless the stack of any coroutine can double. One stack may be nearly
        all the memory in use.
        """
        self._require_room(self._lua.get_memory_used() + _ARGUMENTS_BYTES - _RESERVE_BYTES)

    def _check_copies(self, size: int) -> None:
        """Ends the script unless Lua may pass strings with `size` bytes in total to Python."""
        if size > self._memory_until:
            self._lift_limit()
            raise self._share_error(Raised(OUT_OF_MEMORY, is_final=True))

    def _lift_limit(self) -> None:
        """Removes the memory limit, so that the error can reach the sandbox, which ends the
        script.
        """
        self.is_exhausted = True
        self._lua.set_max_memory(0)

    # --- functions that Lua calls ---

    def _call(self, *given: Any) -> object:
        """`redis.call`."""
        try:
            if self._lua.get_memory_used() > self._memory_until:
                self._require_room()
            for one in given:
                if one.__class__ is not bytes:
                    arguments = self._arguments(given)
                    break
            else:
                arguments = [*given] or self._arguments(given)
            self._calls += 1
            if not self._calls % _CALLS_PER_CHECK:
                # The hook that counts Lua instructions rarely fires in a script that spends its
                # time in slow commands, so check here too.
                reason = self._interrupt()
                if reason is not None:
                    raise Raised(reason, is_final=True)
            reply = self._host.call(arguments)
            if len(reply) <= len(OK) and reply in self._short_replies:
                return self._short_replies[reply]
            first = reply[0]
            if len(reply) > _LONG_BYTES:
                available = self._memory_until - self._lua.get_memory_used()
                self._require_room(estimate_memory(reply, available))
            if first == _BULK:
                return reply[reply.index(_LINE_FEED) + 1 : -2]
            if first == _INTEGER:
                return int(reply[1:-2])
            if first == _MINUS:
                if is_refused_in_script(reply):
                    raise Raised(OUT_OF_MEMORY, is_final=True)
                raise Raised(reply[1:-2])
            return value_of(reply, self._lua.table_from)
        except BaseException as failure:
            given, one = (), None  # the new traceback refers to this frame
            raise self._share_error(failure) from None

    def _arguments(self, given: tuple[Any, ...]) -> list[bytes]:
        """Converts the arguments to bytes."""
        if not given:
            raise Raised(NO_ARGUMENTS)
        arguments = [argument_bytes(one) for one in given]
        if None in arguments:
            raise Raised(BAD_ARGUMENTS)
        return arguments  # type: ignore[return-value] # there is no None in it

    def _may_call(self, *given: Any) -> bool:
        """`redis.acl_check_cmd`."""
        try:
            self._require_room()
            answer = self._host.may_call(self._arguments(given))
            if answer is None:
                raise Raised(UNKNOWN_TO_ACL)
            return answer
        except BaseException as failure:
            given = ()  # the new traceback refers to this frame
            raise self._share_error(failure) from None

    def _interrupt(self) -> bytes | None:
        reason = self._stop_reason or self._host.interrupt()
        if reason is None and self.is_exhausted:
            reason = OUT_OF_MEMORY  # a stack overflow has replaced that error in the sandbox
        if reason is not None:
            self._stop_reason = reason
            self._lift_limit()
        return reason

    def _must_stop(self) -> bool:
        """Like `_interrupt`, for the hook, which cannot raise."""
        try:
            if self._interrupt() is None:
                return False
        except BaseException as failure:
            self._stop_reason = self._error_text(failure)[0]
            self._lift_limit()
        # One more instruction runs, and may join long strings.
        self._lua.set_max_memory(self._lua.get_memory_used() + _RESERVE_BYTES)
        return True

    def _share_error(self, failure: BaseException) -> Raised:
        """Moves an error into the one exception that Lua gets."""
        self._raised.text, self._raised.is_final = self._error_text(failure)
        return self._raised.with_traceback(None)

    def _error_text(self, failure: BaseException) -> tuple[bytes, bool]:
        """Returns the text of an exception of Python, and whether it ends the script.

        Empties the exception, because Lua keeps it and does not count its memory. The traceback
        refers to the arguments of the call.
        """
        if not isinstance(failure, (Raised, MemoryError)):
            logger.error("Internal error in a function for scripts", exc_info=failure)
        failure.__traceback__ = failure.__context__ = None
        if isinstance(failure, Raised):
            text, failure.text, failure.args = failure.text, b"", ()
            return text, failure.is_final
        if isinstance(failure, MemoryError):
            self._lift_limit()
            return OUT_OF_MEMORY, True
        return b"ERR internal error (%b)" % type(failure).__name__.encode(), False

    def _sha1hex(self, text: bytes) -> bytes:
        self._require_room()
        return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()

    def _log(self, level: int, message: bytes) -> None:
        text = message[:_LOGGED_BYTES_MAX].decode("utf-8", "backslashreplace")
        scripts.log(_LEVELS[level], "%s", text)


def _refuse_attribute(owner: object, name: object, is_setting: bool) -> NoReturn:
    """Prevents access to attributes of Python objects. Raises AttributeError."""
    raise AttributeError(name)


def _version_number() -> int:
    """Returns `REDIS_VERSION_NUM`, with one byte per part."""
    major, minor, patch = map(int, REDIS_VERSION.split("."))
    return major << 16 | minor << 8 | patch
