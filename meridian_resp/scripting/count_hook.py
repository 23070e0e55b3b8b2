"""Interrupts a running script at regular intervals, through the C interface of Lua.

A hook of `debug.sethook` would corrupt memory. Lua 5.1 shortens the interrupted stack frame while
a hook runs, and that hook may start the garbage collector, which then frees or cuts off the rest
of the frame. So this hook calls only Python.

It cannot raise a Lua error, because `longjmp` would skip Python's stack frames. To end a script,
it stops the collector, and lets a hook of `debug.sethook` take over. The interrupted instruction
still runs, and may call a command or switch coroutines. The second hook therefore also fires at
calls and returns.
"""

import ctypes
from ctypes import c_char_p, c_int, c_void_p
from typing import TYPE_CHECKING, Any, Final

from lupa import lua51

if TYPE_CHECKING:
    from collections.abc import Callable

#: Instructions between two calls. One instruction can process a long string, so this is far below
#: the 100,000 of Redis.
_INSTRUCTIONS: Final = 2000
# LUA_REGISTRYINDEX, three LUA_MASK* and LUA_GCSTOP of lua.h.
_REGISTRY, _CALL_MASK, _RETURN_MASK, _COUNT_MASK, _GC_STOP = -10000, 1, 2, 8, 0

#: Returns the address of the main thread, and leaves a hook of `debug.sethook` on it. Also stores
#: the table of such hooks, whose keys are these addresses, as `meridian_hooks` in the registry.
_FIND_MAIN_THREAD: Final = b"""
debug.sethook(function() end, 'r')
local registry = debug.getregistry()
for key, hooks in next, registry do
  if type(key) == 'userdata' and type(hooks) == 'table' then
    registry.meridian_hooks = hooks
    return tostring((next(hooks))):match('0x%x+')
  end
end
"""

_LIBRARY: Final = ctypes.PyDLL(lua51.__file__)
_Hook: Final = ctypes.CFUNCTYPE(None, c_void_p, c_void_p)


def _function(name: str, result: Any, *parameters: Any) -> Any:
    return ctypes.PYFUNCTYPE(result, c_void_p, *parameters)((name, _LIBRARY))


_get_hook: Final = _function("lua_gethook", c_void_p)
_set_hook: Final = _function("lua_sethook", c_int, c_void_p, c_int, c_int)
_control_collector: Final = _function("lua_gc", c_int, c_int, c_int)
_push_field: Final = _function("lua_getfield", None, c_int, c_char_p)
_push_address: Final = _function("lua_pushlightuserdata", None, c_void_p)
_set_in_table: Final = _function("lua_rawset", None, c_int)


class CountHook:
    """The hook of a new runtime. Coroutines inherit it from the thread that creates them.

    Args:
        lua: before `start`, its registry must get the function `meridian_stop`, which raises the
            error that ends a script.
        must_stop: must neither raise nor run code in this runtime. If it returns True, Lua must
            have free memory, because a failed allocation would skip Python's stack frames.
    """

    def __init__(self, lua: lua51.LuaRuntime, must_stop: Callable[[], bool]) -> None:
        self._must_stop = must_stop
        self._main_thread = int(lua.execute(_FIND_MAIN_THREAD), 16)
        self._debug_hook = _get_hook(self._main_thread)
        _set_hook(self._main_thread, None, 0, 0)
        self._hook = _Hook(self._on_count)

    def start(self) -> None:
        """Makes this the hook of the main thread. Call `close` before this object is freed."""
        _set_hook(self._main_thread, self._hook, _COUNT_MASK, _INSTRUCTIONS)

    def close(self) -> None:
        """Removes the hook, and its reference cycle. No coroutine may run afterwards."""
        _set_hook(self._main_thread, None, 0, 0)
        del self._hook

    def _on_count(self, thread: int, event: int) -> None:
        if self._must_stop():
            _control_collector(thread, _GC_STOP, 0)
            # hooks[thread] = meridian_stop. Lua restores the top of the stack after a hook.
            _push_field(thread, _REGISTRY, b"meridian_hooks")
            _push_address(thread, thread)
            _push_field(thread, _REGISTRY, b"meridian_stop")
            _set_in_table(thread, -3)
            _set_hook(thread, self._debug_hook, _CALL_MASK | _RETURN_MASK | _COUNT_MASK, 1)
