"""The compiled function libraries of this node, with the functions that each one registers.

Libraries have an interpreter of their own, so SCRIPT FLUSH and failed scripts do not reset their
local variables. They are compiled on first use, and again when that interpreter is replaced.

A stored library may no longer load, for example after an upgrade. It then has no functions.
Clients can add no other library meanwhile, because the names of their functions could be the same.
"""

import logging
import re
from collections.abc import Mapping
from typing import Final

import attrs

from cluster.metadata.libraries import CODE_BYTES_MAX
from meridian_resp.commands.arguments import shown
from meridian_resp.errors import CommandError
from meridian_resp.protocol.inline import split_inline
from meridian_resp.scripting.interpreter import CompileError, Failure, Interpreter
from meridian_resp.scripting.scripts import FLAGS, Script, Scripts
from meridian_resp.session.script_port import ScriptFlag

logger = logging.getLogger(__name__)

#: The code of each library by name. Never changed in place.
Sources = Mapping[str, bytes]

TOO_LARGE: Final = f"ERR The code of all libraries exceeds the limit of {CODE_BYTES_MAX >> 20} MB"
_LOAD_TIMEOUT_S: Final = 0.5
#: Added to the timeout. It is twice the time that varargs.lua may need to scan the code.
_COMPILE_S_PER_BYTE: Final = 2e-6
_NAME: Final = re.compile(r"[A-Za-z0-9_]+")


@attrs.frozen
class Function:
    script: Script
    description: bytes | None


class Catalog:
    """Compiles libraries and calls their functions. Methods raise CommandError."""

    def __init__(self, scripts: Scripts) -> None:
        self._scripts = scripts
        self._interpreter: Interpreter | None = None
        self._by_code: dict[bytes, list[Function]] = {}
        #: The functions of `_sources` by name in lower case.
        self._by_name: dict[bytes, Script] = {}
        self._sources: Sources | None = None
        #: The error of each library of `_sources` that does not load, by name.
        self.failures: dict[str, str] = {}

    @property
    def memory_bytes(self) -> int:
        return 0 if self._interpreter is None else self._interpreter.memory_bytes

    def functions(self, sources: Sources) -> Mapping[bytes, Script]:
        """Returns the functions of `sources` by lower-case name, and drops all other libraries."""
        if self._scripts.running is None or not self._scripts.running.script.is_function:
            self._drop_if_exhausted()
            if sources is not self._sources:
                self.failures = self._compile_stored(sources)
                loaded = {name: sources[name] for name in sources if name not in self.failures}
                self._by_name, self._sources = self._index(loaded), sources
                self._keep_only(sources)
        return self._by_name

    def functions_in(self, code: bytes) -> list[Function]:
        """Returns the functions of a library that was accepted before."""
        if code not in self._by_code:
            try:
                compiled = self._compile(code, None)
            except CommandError as failure:
                raise CommandError(
                    f"ERR The stored library '{library_name(code)}' does not load. Use FUNCTION "
                    f"LOAD REPLACE or FUNCTION DELETE. {str(failure).removeprefix('ERR ')}"
                ) from None
            self._by_code[code] = compiled
        return self._by_code[code]

    def compile_new(self, new: Sources, present: Sources) -> None:
        """Compiles code from a client, with a time limit. Its local variables are reset."""
        _check_size(new)
        self._keep_only(present)
        compiled = {
            code: self._compile(code, _LOAD_TIMEOUT_S + _COMPILE_S_PER_BYTE * len(code))
            for code in new.values()
        }
        self._by_code.update(compiled)
        self._sources = None

    def checked(self, sources: Sources) -> Sources:
        """Returns `sources` after checking the size limit and for duplicate function names."""
        _check_size(sources)
        self._index(sources)
        return sources

    def checked_joined(self, sources: Sources) -> Sources:
        """Like `checked`, but accepts libraries that do not load even alone, to keep their code.

        The last library is the new one. It is refused if it makes the libraries exceed the memory
        limit, or if it shares a function name with a library that loads alone.
        """
        _check_size(sources)
        names, failures = set(self.functions(sources)), self.failures
        if not failures:
            return sources
        self.functions(dict(list(sources.items())[:-1]))
        failures_without_new = self.failures
        for name in failures:
            alone = self.functions({name: sources[name]})
            if clashes := names.intersection(alone):
                raise CommandError(f"ERR Function {alone[min(clashes)].name} already exists")
            if alone and name not in failures_without_new:
                raise CommandError("ERR The libraries together exceed the memory limit of scripts")
        return sources

    def call(
        self, function: Script, command: list[bytes], key_count: int, *, is_read_only: bool
    ) -> bytes:
        """Runs a function that `functions` has just returned."""
        assert self._interpreter is not None
        return self._scripts.run(self._interpreter, function, command, key_count, is_read_only)

    def _compile_stored(self, sources: Sources) -> dict[str, str]:
        """Compiles all libraries that load; returns the errors of the others by name."""
        failures: dict[str, str] = {}
        is_fresh = self._interpreter is None
        while missing := [
            name
            for name, code in sources.items()
            if code not in self._by_code and name not in failures
        ]:
            for name in missing:
                try:
                    self.functions_in(sources[name])
                except CommandError as failure:
                    self._drop_if_exhausted()
                    # Replaced libraries, or the variables of others, may have taken the memory.
                    if is_fresh or self._interpreter is not None:
                        failures[name] = failure.text.removeprefix("ERR ")
                        logger.warning("%s", failures[name])
                    if self._interpreter is None:
                        is_fresh = True
                        break
        return failures

    def _index(self, sources: Sources) -> dict[bytes, Script]:
        by_name: dict[bytes, Script] = {}
        for code in sources.values():
            for function in self.functions_in(code):
                script = function.script
                if by_name.setdefault(script.name.lower().encode(), script) is not script:
                    raise CommandError(f"ERR Function {script.name} already exists")
        return by_name

    def _keep_only(self, sources: Sources) -> None:
        known = self._by_code
        self._by_code = {code: known[code] for code in sources.values() if code in known}

    def _drop_if_exhausted(self) -> None:
        if self._interpreter is None:
            return
        self._interpreter.check_kept_memory()
        if self._interpreter.is_exhausted:
            self._interpreter.close()
            self._interpreter = self._sources = None
            self._by_code, self._by_name = {}, {}

    def _compile(self, code: bytes, timeout_s: float | None) -> list[Function]:
        self._drop_if_exhausted()
        if self._interpreter is None:
            self._interpreter = self._scripts.new_interpreter()
        try:
            with self._scripts.loading(timeout_s):
                # The line end of the first line remains, so that line numbers are unchanged.
                registered = self._interpreter.load_library(b"\n" + code.partition(b"\n")[2])
        except CompileError as failure:
            raise CommandError(f"ERR Error compiling function: {failure}") from None
        except Failure as failure:
            raise CommandError(f"ERR Error registering functions: {shown(failure.text)}") from None
        if not registered:
            raise CommandError("ERR No functions registered")
        functions = []
        for one in registered:
            flags = ScriptFlag(sum(FLAGS[name].value for name in one.flags))
            script = Script(one.name, code, flags, one.function, is_function=True)
            functions.append(Function(script, one.description))
        return functions


def library_name(code: bytes) -> str:
    """Returns the name in the first line, `#!lua name=example`. Raises CommandError."""
    if not code.startswith(b"#!"):
        raise CommandError("ERR Missing library metadata")
    line, line_end, _ = code.partition(b"\n")
    words = split_inline(line)
    if not line_end or not words or 0 in line:
        raise CommandError("ERR Invalid library metadata")
    name = None
    for word in words[1:]:
        if word[:5].lower() != b"name=":
            raise CommandError(f"ERR Invalid metadata value given: {shown(word)}")
        if name is not None:
            raise CommandError(
                "ERR Invalid metadata value, name argument was given multiple times"
            )
        name = word[5:].decode("latin-1")
    if name is None:
        raise CommandError("ERR Library name was not given")
    if not _NAME.fullmatch(name):
        raise CommandError(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be "
            "at least one character long"
        )
    if words[0].lower() != b"#!lua":
        raise CommandError(f"ERR Engine '{shown(words[0][2:])}' not found")
    return name


def _check_size(sources: Sources) -> None:
    if sum(map(len, sources.values())) > CODE_BYTES_MAX:
        raise CommandError(TOO_LARGE)
