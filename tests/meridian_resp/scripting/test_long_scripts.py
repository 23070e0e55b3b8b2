"""Scripts that run too long or take too much memory, and the other clients meanwhile."""

import errno
import gc
from collections.abc import Callable
from contextlib import closing
from importlib import import_module

import pytest
import trio

from meridian_resp import errors
from meridian_resp.protocol.replies import error
from meridian_resp.scripting import interpreter
from meridian_resp.scripting.scripts import Scripts
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile
from tests.harness.memory_io import MemoryClient, MemoryIo
from tests.harness.simulated_server import SimulatedServer, line, request

BUSY = error(errors.BUSY)
KILLED = b"-ERR Script killed by user with SCRIPT KILL..."

ENDLESS = {
    "loop": "while true do end",
    "calls": "while true do redis.call('get', 'a') end",
    "pcall": "while true do pcall(function() while true do end end) end",
    "pcall of calls": "while true do pcall(redis.call, 'get', 'a') end",
    "pcall of failing calls": "while true do pcall(redis.call, 'nonsense') end",
    "redis.pcall": "while true do redis.pcall('nonsense') end",
    "xpcall": "while true do xpcall(function() while true do end end, tostring) end",
    "nested pcall": "local function f() pcall(f) while true do end end while true do pcall(f) end",
    "coroutine": "while true do coroutine.wrap(function() while true do end end)() end",
    "short coroutines": "local function f(n) for i = 1, n do coroutine.wrap(f)(n - 1) end end "
    "f(50)",
    "caught in coroutine": "while true do coroutine.resume(coroutine.create(function() "
    "while true do pcall(function() while true do end end) end end)) end",
}

HUNGRY = {
    "tables": "local t = {} while true do t[#t + 1] = {1, 2, 3, 4, 5, 6, 7, 8} end",
    "string": "local s = 'x' while true do s = s .. s end",
    "pcall": "local t = {} while true do pcall(function() t[#t+1] = #t .. ('x'):rep(1e6) end) end",
    "calls": "local t = {} while true do t[#t + 1] = redis.call('get', 'long') .. #t end",
    "arguments": "redis.call('set', 'a', ('x'):rep(2e8) .. ('y'):rep(2e8))",
    "xpcall": "xpcall(function() local s = 'x' while true do s = s .. s end end, tostring)",
    "json": "local s = '1' while true do s = cjson.encode({s, s}) end",
    "resume": "local t, s = {}, ('x'):rep(7900) "
    "for i = 1, 4000 do t[i] = coroutine.create(function() coroutine.yield() end) end "
    "for i = 1, 4000 do coroutine.resume(t[i], s:byte(1, -1)) end",
    "wrap": "local t, s = {}, ('x'):rep(7900) "
    "for i = 1, 4000 do t[i] = coroutine.wrap(function() coroutine.yield() end) end "
    "for i = 1, 4000 do t[i](s:byte(1, -1)) end",
}


class BusyIo(MemoryIo):
    """A clock on which each script is slow, and clients that act while one runs."""

    def __init__(self) -> None:
        super().__init__()
        self.is_running: Callable[[], bool] = lambda: False
        self.actions: list[Callable[[], object]] = []

    def monotonic(self) -> float:
        if self.is_running():
            self.now_s += 10
        return super().monotonic()

    def poll(self, most: int = 32) -> list[tuple[int, int]]:
        if self.is_running() and self.actions:
            self.actions.pop(0)()
        return super().poll(most)


class BusyServer(SimulatedServer):
    """A server whose scripts all count as long, or as soon as they have written something."""

    def __init__(self, *, after_write: bool = False) -> None:
        self.busy_io = BusyIo()
        super().__init__(io=self.busy_io)
        self.open()
        scripts = self.node.scripts
        self.busy_io.is_running = lambda: (
            scripts.running is not None and scripts.running.has_written >= after_write
        )
        self.author, self.other = self.connect(), self.connect()

    def evaluate(self, script: str, *meanwhile: str) -> tuple[bytes, bytes]:
        """Run a script while the other client sends commands, one at each look at the sockets."""
        for command in meanwhile:
            self.busy_io.actions.append(lambda command=command: self.other.send(line(command)))
        self.author.send(request("EVAL", script, "0"))
        self.step()
        return self.author.take(), self.other.take()


@pytest.mark.parametrize("script", ENDLESS.values(), ids=ENDLESS)
def test_an_endless_script_is_killed(script: str) -> None:
    server = BusyServer()
    reply, others = server.evaluate(script, "GET a", "SCRIPT KILL")
    assert reply.startswith(KILLED)
    assert others == BUSY + b"+OK\r\n"
    assert server.ask(server.author, request("EVAL", "return redis.call('get', 'a')", "0")) == (
        b"$-1\r\n"
    )
    assert server.ask(server.other, "PING") == b"+PONG\r\n"


def test_a_client_that_back_pressure_has_paused_can_kill_a_script(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server = BusyServer()
    monkeypatch.setattr(server.engine, "delay_s", lambda: 1000.0)
    for _ in range(2):  # the first pause ends at once
        assert server.ask(server.other, request("SET", "long", "x" * 5000)) == b"+OK\r\n"
        server.tick()
    reply, others = server.evaluate("for i = 1, 1e6 do end", "SCRIPT KILL")
    assert reply.startswith(KILLED) and others == b"+OK\r\n"


def test_back_pressure_applies_again_after_a_long_script(monkeypatch: pytest.MonkeyPatch) -> None:
    server = BusyServer()
    monkeypatch.setattr(server.engine, "delay_s", lambda: 0.05)
    script = "for i = 1, 1e5 do end return redis.call('set', 'a', ('x'):rep(1e5))"
    assert server.evaluate(script, "PING") == (b"+OK\r\n", BUSY)
    assert server.session(server.author).is_parked


@pytest.mark.parametrize("work", ["cjson.encode(s)", "s:upper()", "local _ = s .. 'y'"])
def test_a_script_is_killed_within_a_thousand_slow_operations(work: str) -> None:
    """Each operation takes few Lua instructions, however long its string is."""
    script = f"local s = ('x'):rep(10000) for i = 1, 1000 do {work} end"
    reply, _ = BusyServer().evaluate(script, "SCRIPT KILL")
    assert reply.startswith(KILLED)


@pytest.mark.parametrize("depth", [194, 195, 196])
def test_a_script_is_killed_at_the_limit_of_nested_calls(depth: int) -> None:
    """Lua cannot call the hook there, and raises an error that the script can catch."""
    script = f"""
        local function spin() for i = 1, 3000 do end end
        local function nest(depth)
          if depth > 0 then return pcall(nest, depth - 1) end
          for i = 1, 1000 do pcall(spin) end
        end
        nest({depth})
        return 1"""
    reply, _ = BusyServer().evaluate(script, *["PING"] * 20, "SCRIPT KILL")
    assert reply.startswith(KILLED)


class KillingHost:
    """Ends the script at the first interrupt, and counts the commands after that."""

    def __init__(self) -> None:
        self.has_killed, self.late_calls = False, 0

    def interrupt(self) -> bytes:
        self.has_killed = True
        return b"ERR killed"

    def call(self, arguments: list[bytes]) -> bytes:
        self.late_calls += self.has_killed
        return b"+OK\r\n"

    def set_protocol(self, version: int) -> None:
        pass

    def may_call(self, arguments: list[bytes]) -> bool:
        return True


@pytest.mark.parametrize(
    "script",
    [
        "{spin} {write}",
        "local c = coroutine.wrap(function() {write} end) {spin} c()",
        "coroutine.wrap(function() {spin} coroutine.yield() end)() {write}",
        "coroutine.wrap(function() {spin} end)() {write}",
        "local s = ('x'):rep(1e5) for i = 1, 5 do s = s .. s end {spin} s = s" + " .. s" * 119,
        "coroutine.wrap(function() local s = ('x'):rep(1e5) for i = 1, 5 do s = s .. s end "
        "{spin} s = s" + " .. s" * 119 + " end)()",
    ],
    ids=["call", "resume", "yield", "return", "concatenation", "concatenation in coroutine"],
)
def test_a_script_does_nothing_after_the_interrupt_that_ends_it(script: str) -> None:
    """Each round moves the first interrupt by one instruction. A late write would be kept."""
    code = script.format(spin="for i = 1, ARGV[1] do end", write="redis.call('set', 'a', 1)")
    for padding in range(1740, 2000):
        host = KillingHost()
        with closing(interpreter.Interpreter(host, 1)) as lua:
            try:
                reply = lua.run(lua.compile(code.encode()), 2, 0, [b"%d" % padding])
            except interpreter.Failure as failure:
                reply = failure.text
            assert not host.late_calls, padding
            assert (reply == b"ERR killed") == host.has_killed, padding
            assert lua.memory_bytes < interpreter.MEMORY_BYTES_MAX, padding


def test_a_stop_at_the_limit_of_nested_calls_does_not_affect_the_next_script() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    script = """
        local function nest(depth)
          if depth > 0 then string.gsub('a', 'a', function() nest(depth - 1) end) end
          pcall(error, 'not enough memory')
        end
        nest(tonumber(ARGV[1]))"""
    for depth in range(190, 200):
        server.ask(client, request("EVAL", script, 0, depth))
        following = f"local function f(a, b, c, ...) return ... end return f(1, 2, 3, {depth})"
        assert server.ask(client, request("EVAL", following, 0)) == b":%d\r\n" % depth


def test_an_internal_error_during_an_interrupt_ends_the_script(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    with monkeypatch.context() as patch:
        patch.setattr(Scripts, "interrupt", lambda self: 1 // 0)
        reply = server.ask(client, request("EVAL", ENDLESS["pcall"], 0))
    assert reply.startswith(b"-ERR internal error (ZeroDivisionError)")
    assert server.ask(client, request("EVAL", "return 1", 0)) == b":1\r\n"


def test_a_script_that_is_killed_while_its_result_is_encoded_gets_the_reason() -> None:
    reply, _ = BusyServer().evaluate("return {('x'):rep(7000):byte(1, -1)}", "SCRIPT KILL")
    assert reply == KILLED + b"\r\n"


@pytest.mark.parametrize("script", HUNGRY.values(), ids=HUNGRY)
def test_a_script_that_takes_all_memory_ends(script: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 32 << 20)
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, request("SET", "long", "x" * 1_000_000))
    reply = server.ask(client, request("EVAL", script, "0"))
    assert reply.startswith(b"-ERR The script exceeds the memory limit of scripts")
    assert server.ask(client, request("EVAL", "return ('x'):rep(3)", "0")) == b"$3\r\nxxx\r\n"


@pytest.mark.parametrize("frames", range(3, 7))
def test_a_stack_overflow_cannot_hide_the_memory_limit(
    frames: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 32 << 20)
    script = f"""
        local depth_max, kept, text = 0, {{}}, ('x'):rep(2^20)
        local function measure(depth) depth_max = depth measure(depth + 1) end
        local function nest(depth, f) if depth > 0 then nest(depth - 1, f) else f() end end
        local thread = coroutine.create(function() redis.sha1hex('') end)
        for i = 1, 40 do kept[i] = text .. i end
        pcall(measure, 1)
        pcall(measure, 1)
        pcall(nest, depth_max - {frames}, function() coroutine.resume(thread) end)
        for i = 41, 120 do kept[i] = text .. i end
        return 1"""
    server = SimulatedServer().open()
    reply = server.ask(server.connect(), request("EVAL", script, "0"))
    assert reply.startswith(b"-ERR The script exceeds the memory limit of scripts")


@pytest.mark.parametrize("start", ["", "local function f(a, b, c, ...) return ... end"])
def test_compiled_scripts_cannot_take_all_memory(
    start: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 4 << 20)
    monkeypatch.setattr(interpreter, "_RESERVE_BYTES", 1 << 20)
    server = SimulatedServer().open()
    client = server.connect()
    scripts = [f"{start} return #'{'x' * size}'" for size in range(30_000, 30_200)]
    replies = [server.ask(client, request("SCRIPT", "LOAD", script)) for script in scripts]
    (refusal,) = (reply for reply in replies if reply.startswith(b"-"))
    assert b"not enough memory" in refusal
    assert server.ask(client, request("EVALSHA", replies[0].split()[1], "0")) == b":30000\r\n"


def test_garbage_leaves_room_for_the_next_arguments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 8 << 20)
    monkeypatch.setattr(interpreter, "_RESERVE_BYTES", 1 << 20)
    monkeypatch.setattr(interpreter, "_COLLECT_BYTES", 5 << 20)
    server = SimulatedServer().open()
    client = server.connect()
    for size in range(30_000, 30_200):
        server.ask(client, request("SCRIPT", "LOAD", f"return '{'x' * size}'"))
    for size in range(30_000, 30_200):
        reply = server.ask(client, request("EVAL", "return #ARGV[1]", "0", "y" * size))
        assert reply == b":%d\r\n" % size


def limit_memory(monkeypatch: pytest.MonkeyPatch, usable_bytes: int, reserve_bytes: int) -> int:
    """Returns the memory use at which Lua's allocator fails."""
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", usable_bytes)
    monkeypatch.setattr(interpreter, "_RESERVE_BYTES", reserve_bytes)
    runtime = import_module("lupa.lua51").LuaRuntime(
        register_eval=False, register_builtins=False, max_memory=usable_bytes + reserve_bytes
    )
    return int(runtime.get_max_memory(total=True))


def test_cached_scripts_leave_room_for_tables_as_arguments(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each script and each table needs a slot in Lua's registry, which cannot grow here."""
    limit = limit_memory(monkeypatch, 8 << 20, 2 << 20)
    script = f"""
        local kept, text, tables = {{unpack({{}}, 1, 100)}}, ('x'):rep(2^20), {{}}
        for i = 1, 7000 do tables[i] = kept end
        for i = 1, 3 do kept[-i] = text .. i end
        local function grow(...) return select('#', ...) end
        local function call(...)
          pcall(function(...) grow(grow(...), ...) end, ...)
          for i = 1, 100 do
            local free = {limit} - collectgarbage('count') * 1024
            if free < 150000 then break end
            kept[i] = text:sub(1, math.min(free - 140000, 500000 - i))
          end
          redis.call(...)
        end
        collectgarbage()
        call(unpack(tables))"""
    server = SimulatedServer().open()
    client = server.connect()
    loads = [request("SCRIPT", "LOAD", f"return {number}") for number in range(10_000)]
    for start in range(0, len(loads), 50):
        server.ask(client, b"".join(loads[start : start + 50]))
    reply = server.ask(client, request("EVAL", script, "0"))
    assert reply.startswith(b"-ERR The script exceeds the memory limit of scripts")


@pytest.mark.parametrize("depth", [196, 197, 198])
def test_a_coroutine_overflows_the_stack_without_free_memory(
    depth: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit = limit_memory(monkeypatch, 1 << 20, 4 << 20)
    script = f"""
        local kept, text = {{unpack({{}}, 1, 100)}}, ('x'):rep(2^20)
        local inner = coroutine.create(function() end)
        local function grow(depth) if depth > 0 then grow(depth - 1) end end
        local outer = coroutine.wrap(function()
          grow(60)
          for i = 1, 100 do
            local free = {limit} - collectgarbage('count') * 1024
            if free < 40 then break end
            kept[i] = text:sub(1, math.min(free - 26, 500000 - i))
          end
          coroutine.resume(inner)
        end)
        local function nest(depth) if depth > 0 then pcall(nest, depth - 1) else outer() end end
        collectgarbage()
        nest({depth})"""
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, request("EVAL", script, "0"))
    assert server.ask(client, "PING") == b"+PONG\r\n"


def test_a_library_keeps_all_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next collection halves Lua's table of strings, and allocates the new one first."""
    limit = limit_memory(monkeypatch, 4 << 20, 4 << 20)
    code = f"""#!lua name=a
        local kept, text = {{}}, ('x'):rep(2^20)
        redis.register_function('count', function() return #kept end)
        redis.register_function('fill', function()
          for i = 1, 2^16 do kept[i] = tostring(i) end
          kept = {{unpack({{}}, 1, 100)}}
          collectgarbage()
          for i = 1, 100 do
            local free = {limit} - collectgarbage('count') * 1024
            if free < 3000 then return 1 end
            kept[i] = text:sub(1, math.min(free - 2000, 500000 - i))
          end
        end)"""
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, request("FUNCTION", "LOAD", code))
    assert server.ask(client, "FCALL fill 0") == b":1\r\n"
    assert server.ask(client, "FCALL count 0") == b":0\r\n"


@pytest.mark.parametrize(("count", "argument_bytes"), [(1 << 18, 0), (1 << 19, 4 << 20)])
def test_a_reply_doubles_the_table_of_strings_at_the_memory_limit(
    count: int, argument_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All sizes are a sixteenth of the real ones. A long argument raises the limit."""
    for name in ("MEMORY_BYTES_MAX", "_RESERVE_BYTES"):
        monkeypatch.setattr(interpreter, name, getattr(interpreter, name) // 16)
    limit = interpreter.MEMORY_BYTES_MAX + 4 * argument_bytes
    script = f"""
        local strings, kept, text = {{}}, {{unpack({{}}, 1, 100)}}, ('x'):rep(2^18)
        for i = 1, {count} - 5000 do
          strings[i] = string.char(i % 256, math.floor(i / 256) % 256, math.floor(i / 65536))
        end
        collectgarbage()
        for i = 1, 100 do
          local free = {limit} - collectgarbage('count') * 1024
          if free < 3000 then return #redis.call('lrange', 'list', 0, -1) end
          kept[i] = text:sub(1, math.min(free - 2000, 2^18 - i))
        end"""
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, request("RPUSH", "list", *range(1000, 7000)))
    assert server.ask(client, request("EVAL", script, 0, "x" * argument_bytes)) == b":6000\r\n"
    assert server.ask(client, request("EVAL", "return 1", 0)) == b":1\r\n"


def test_long_code_does_not_let_a_library_keep_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 8 << 20)
    code = f"""#!lua name=a
        local kept, text = {{}}, ('x'):rep(1e5) -- {"x" * 500_000}
        for i = 1, 85 do kept[i] = text .. i end
        redis.register_function('f', function() return #kept end)"""
    server = SimulatedServer().open()
    reply = server.ask(server.connect(), request("FUNCTION", "LOAD", code))
    assert b"exceeds the memory limit" in reply


def test_others_get_busy_while_a_script_takes_all_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 32 << 20)
    server = BusyServer()
    reply, others = server.evaluate(HUNGRY["tables"], "GET a")
    assert reply.startswith(b"-ERR The script exceeds the memory limit of scripts")
    assert others == BUSY
    assert server.ask(server.other, request("EVAL", "return 1", "0")) == b":1\r\n"


def test_a_script_that_has_written_is_not_killed() -> None:
    server = BusyServer(after_write=True)
    script = "redis.call('set', 'a', 1) for i = 1, 1e6 do end return redis.call('get', 'a')"
    reply, others = server.evaluate(script, "SCRIPT KILL")
    assert reply == b"$1\r\n1\r\n"
    assert others.startswith(b"-UNKILLABLE")


@pytest.mark.parametrize("count", [64, 600])
def test_a_script_is_killed_from_the_end_of_a_long_pipeline(count: int) -> None:
    server, pipeline = BusyServer(), count * line("GET a") + line("SCRIPT KILL")
    server.busy_io.actions.append(lambda: server.other.send(pipeline))
    reply, others = server.evaluate("for i = 1, 1e6 do end")
    assert reply.startswith(KILLED)
    assert others == count * BUSY + b"+OK\r\n"


def test_a_script_is_killed_from_the_end_of_input_that_was_read_ahead() -> None:
    """The client reads no reply until it has sent its whole pipeline."""
    server, count = BusyServer(), 30_000
    pipeline = count * request("GET", 40 * "k") + line("SCRIPT KILL")
    actions = server.busy_io.actions
    actions += [lambda: server.other.send(pipeline)] + [lambda: None] * 100
    actions += [server.other.take] * 500
    reply, _ = server.evaluate("for i = 1, 1e7 do end")
    assert reply.startswith(KILLED)


@pytest.mark.parametrize("ticks", [None, 0, 5])
def test_busy_leaves_no_gap_in_the_pipeline_of_a_client_that_has_left(ticks: int | None) -> None:
    """The client leaves during the script, or some ticks before it."""
    server = BusyServer()
    server.other.send((request("ECHO", b"v" * 10_000) + line("INCR n")) * 1000)
    server.step()
    assert server.session(server.other).unparsed
    if ticks is None:
        server.busy_io.actions.append(server.other.reset)
    else:
        server.other.reset()
        for _ in range(ticks):
            server.tick()
    server.evaluate("for i = 1, 1e4 do end")
    assert server.other.is_closed
    assert server.ask(server.author, "GET n") == b"$4\r\n1000\r\n"


@pytest.mark.parametrize("leave", [MemoryClient.reset, MemoryClient.end])
def test_a_blocked_client_that_leaves_during_a_script_pops_nothing(
    leave: Callable[[MemoryClient], None],
) -> None:
    server = BusyServer()
    server.ask(server.other, "BLPOP list 0", "PING")
    server.ask(server.other, "PING")
    assert server.session(server.other).unparsed
    server.busy_io.actions.append(lambda: leave(server.other))
    server.evaluate("for i = 1, 1e4 do end redis.call('rpush', 'list', 'job')")
    assert server.ask(server.author, "LLEN list") == b":1\r\n"


@pytest.mark.parametrize("leave", [MemoryClient.reset, MemoryClient.end])
def test_a_blocked_client_whose_reply_waits_for_a_script_pops_nothing_after_it_has_left(
    leave: Callable[[MemoryClient], None],
) -> None:
    server = BusyServer()
    server.ask(server.author, "PING")  # the other client is read first in the next tick
    server.other.send(line("SET done 1") + line("BLPOP list 0"))
    server.busy_io.actions.append(lambda: leave(server.other))
    _, replies = server.evaluate("for i = 1, 1e4 do end redis.call('rpush', 'list', 'job')")
    assert replies == (b"+OK\r\n" if leave is MemoryClient.end else b"")
    assert server.ask(server.author, "LLEN list") == b":1\r\n"


def test_a_pipeline_is_answered_while_a_script_has_written_much() -> None:
    server, pipeline = BusyServer(after_write=True), line("GET a") + line("SCRIPT KILL")
    server.busy_io.actions += [lambda: None] * 5 + [lambda: server.other.send(pipeline)]
    writes = "for i = 1, 20 do redis.call('set', i, ('x'):rep(1e6)) end"
    _, others = server.evaluate(f"{writes} for i = 1, 1e6 do end")
    assert others.startswith(BUSY + b"-UNKILLABLE")


def test_a_pipeline_with_long_replies_waits_until_the_script_has_ended() -> None:
    server = BusyServer()
    code = "#!lua name=a\nredis.register_function('f', function() for i = 1, 1e6 do end end)"
    server.ask(server.author, request("FUNCTION", "LOAD", code))
    pipeline = 20 * line("FUNCTION STATS") + line("FUNCTION KILL")  # each repeats the argument
    server.busy_io.actions.append(lambda: server.other.send(pipeline))
    assert server.ask(server.author, request("FCALL", "f", 0, 300_000 * "x")) == b"$-1\r\n"
    assert b"running_script" in server.other.take()


def test_what_is_allowed_while_a_script_runs() -> None:
    server = BusyServer()
    meanwhile = ("HELLO 2", "MULTI", "SET a 1", "EXEC", "FUNCTION KILL", "SHUTDOWN", "SCRIPT KILL")
    _, others = server.evaluate("while true do end", *meanwhile)
    replies = others.split(b"\r\n")[-7:-1]
    assert replies == [
        b"+OK",
        BUSY.strip(),
        b"-EXECABORT Transaction discarded because of: " + BUSY.strip()[1:],
        BUSY.strip(),
        BUSY.strip(),
        b"+OK",
    ]
    assert server.ask(server.other, "GET a") == b"$-1\r\n"


def test_new_clients_are_served_while_a_script_runs() -> None:
    server = BusyServer()
    operators: list[MemoryClient] = []

    def connect() -> None:
        operators.append(server.io.connect())

    server.busy_io.actions += [connect, lambda: operators[0].send(line("SCRIPT KILL"))]
    assert server.evaluate("while true do end")[0].startswith(KILLED)
    assert operators[0].take() == b"+OK\r\n"


def test_input_read_before_a_script_comes_before_newer_input() -> None:
    server = BusyServer()
    command = line("SET a value")
    server.busy_io.actions.append(lambda: server.other.send(command[-5:] + line("SCRIPT KILL")))
    server.author.send(request("EVAL", "while true do end", "0"))
    server.other.send(line("UNWATCH") + command[:-5])
    server.step()
    assert server.other.take() == b"+OK\r\n" + BUSY + b"+OK\r\n"


def test_input_left_over_by_the_previous_tick_comes_before_newer_input() -> None:
    server = BusyServer()
    server.settings.turn_commands_max = 1
    server.author.send(line("PING") + request("EVAL", "while true do end", "0"))
    server.other.send(line("SCRIPT KILL"))
    server.busy_io.reading_s = 0.01  # the first tick ends after the first client
    server.busy_io.actions.append(lambda: server.other.send(line("PING")))
    server.step()
    assert server.other.take() == b"+OK\r\n" + BUSY


@pytest.mark.parametrize(
    ("earlier", "meanwhile"), [("GET a", b"$-1\r\n"), ("SET a 1", b"")], ids=["read", "write"]
)
def test_earlier_replies_of_the_tick(earlier: str, meanwhile: bytes) -> None:
    server = BusyServer()
    seen: list[bytes] = []
    for _ in range(2):
        server.busy_io.actions.append(lambda: seen.append(server.author.take()))
    server.author.send(line(earlier))
    server.other.send(request("EVAL", "for i = 1, 1e6 do end return 5", "0"))
    server.step()
    assert b"".join(seen) == meanwhile
    assert server.other.take() == b":5\r\n"
    assert meanwhile or server.author.take() == b"+OK\r\n"


def test_a_log_failure_during_a_script_is_not_followed_by_false_replies() -> None:
    server = BusyServer()
    full = FailWhile(errno.ENOSPC, lambda _operation, name: name.endswith(".wal"))
    server.files.on_call = full
    server.busy_io.actions.append(lambda: setattr(full, "active", False))
    script = request("EVAL", "for i = 1, 1e6 do end return 5", "0")
    server.author.send(line("SET a 1") + script)
    server.step()
    is_logged = server.ask(server.other, "EXISTS a") == b":1\r\n"
    assert (server.author.take() == b"+OK\r\n:5\r\n") == is_logged


def test_a_transaction_with_a_long_script_is_logged_at_once() -> None:
    server = BusyServer()
    disks: list[CrashableFileSystem] = []
    for _ in range(2):
        server.busy_io.actions.append(lambda: disks.append(server.files.process_clone()))
    script = request("EVAL", "for i = 1, 1e6 do end return 5", "0")
    server.ask(server.author, "MULTI", "SET a 1", script, "SET b 1", "EXEC")
    for files, expected in ((disks[1], b":0\r\n"), (server.files.process_clone(), b":2\r\n")):
        again = SimulatedServer(files=files).open()
        assert again.ask(again.connect(), "EXISTS a b") == expected


def test_shutdown_undoes_what_a_running_script_has_written() -> None:
    server = BusyServer()
    server.ask(server.other, "SET a before")
    script = "redis.call('set', 'a', 'half') while true do end"
    server.evaluate(script, "SHUTDOWN NOSAVE")
    trio.run(server.node.stop_wanted.wait)
    assert server.ask(server.author, "GET a") == b"$6\r\nbefore\r\n"


def test_shutdown_undoes_the_transaction_of_a_running_script() -> None:
    server = BusyServer()
    server.busy_io.actions.append(lambda: server.other.send(line("SHUTDOWN NOSAVE")))
    script = request("EVAL", "for i = 1, 1e6 do end redis.call('set', 'b', 1)", "0")
    replies = server.ask(server.author, "MULTI", "SET a 1", script, "SET c 1", "EXEC")
    assert replies.endswith(b"Reads still work.\r\n")
    assert server.ask(server.connect(), "EXISTS a b c") == b":0\r\n"


def test_shutdown_also_ends_the_long_scripts_that_follow() -> None:
    server = BusyServer()
    server.busy_io.actions.append(lambda: server.other.send(line("SHUTDOWN NOSAVE")))
    script = request("EVAL", "redis.call('set', 'a', 1) for i = 1, 1e6 do end", "0")
    assert server.ask(server.author, script, script).count(b"the server is stopping") == 2
    assert server.ask(server.connect(), "EXISTS a") == b":0\r\n"


def test_shutdown_ends_a_long_script_that_starts_after_it() -> None:
    server = BusyServer()
    script = request("EVAL", "redis.call('incr', 'a') for i = 1, 1e6 do end return 1", "0")
    server.ask(server.other, "SHUTDOWN NOSAVE")
    assert b"the server is stopping" in server.ask(server.author, script)
    assert server.ask(server.connect(), "EXISTS a") == b":0\r\n"


def test_shutdown_spares_later_scripts_below_the_busy_threshold() -> None:
    """A cluster node still serves clients while it transfers its leaderships."""
    server = BusyServer()
    server.ask(server.other, "CONFIG SET busy-reply-threshold 1000000000", "SHUTDOWN NOSAVE")
    script = request("EVAL", "for i = 1, 1e4 do end return redis.call('incr', 'a')", "0")
    assert server.ask(server.author, script) == b":1\r\n"


def test_an_endless_function_is_shown_and_killed() -> None:
    server = BusyServer()
    code = "#!lua name=a\nredis.register_function('f', function(keys) while keys[1] do end end)"
    server.ask(server.author, request("FUNCTION", "LOAD", code))
    commands = ("GET a", "SCRIPT KILL", "FUNCTION FLUSH", "FUNCTION STATS", "FUNCTION KILL")
    server.busy_io.actions.append(lambda: server.other.send(b"".join(map(line, commands))))
    assert server.ask(server.author, "FCALL f 1 k").startswith(KILLED)
    others = server.other.take()
    assert others.startswith(3 * error(errors.BUSY_FUNCTION))
    assert line("FCALL f 1 k") in others and others.endswith(b"+OK\r\n")
    assert server.ask(server.author, "FCALL f 0") == b"$-1\r\n"


@pytest.mark.parametrize(
    ("code", "reason"),
    [("while true do end", b"FUNCTION LOAD timeout"), (HUNGRY["string"], b"memory limit")],
)
def test_an_unbounded_library_is_refused_and_the_old_one_stays(
    code: str, reason: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 32 << 20)
    server = BusyServer()
    old = "#!lua name=a\nfor i = 1, 1e6 do end redis.register_function('f', function() end)"
    server.ask(server.author, request("FUNCTION", "LOAD", old))
    server.busy_io.is_running = lambda: True
    load = request("FUNCTION", "LOAD", "REPLACE", f"#!lua name=a\n{code}")
    assert reason in server.ask(server.author, load)
    assert server.ask(server.author, "FCALL f 0") == b"$-1\r\n"


def test_a_function_cannot_keep_the_reserved_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 4 << 20)
    server = SimulatedServer().open()
    client = server.connect()
    code = """#!lua name=a
    local kept = {}
    redis.register_function('f', function() kept[#kept + 1] = ('x'):rep(3e6 + #kept) return #kept
    end)"""
    server.ask(client, request("FUNCTION", "LOAD", code))
    assert server.ask(client, *3 * ["FCALL f 0"]) == b":1\r\n:2\r\n:1\r\n"


@pytest.mark.parametrize(
    "code", ["return 1", "redis.pcall('no')", "redis.call('no')", HUNGRY["calls"]]
)
def test_replaced_interpreters_are_freed_without_the_garbage_collector(
    code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 4 << 20)
    server = SimulatedServer().open()
    client = server.connect()
    library = f"#!lua name=a\nredis.register_function('f', function() {code} end)"
    server.ask(client, request("SET", "long", "x" * 100_000))
    gc.collect(0)
    gc.disable()
    try:
        server.ask(client, request("FUNCTION", "LOAD", library), *3 * ["FCALL f 0"])
        server.ask(client, *3 * [request("EVAL", code, 0)], "SCRIPT FLUSH")
        names = [type(one).__name__ for one in gc.get_objects(0)]
    finally:
        gc.enable()
    assert names.count("LuaRuntime") == 1 and names.count("CountHook") <= 1


MODEST = {
    "appends": "local s, x = '', ('x'):rep(1e4) for i = 1, 300 do s = s .. x end",
    "copies": "local s = ('x'):rep(3e6) for i = 1, 100 do local copy = s .. i end",
    "copies beside tables": "local t, s = {}, ('x'):rep(2e6) for i = 1, 5e4 do t[i] = {} end "
    "for i = 1, 100 do local copy = s .. i end",
    "reads": "for i = 1, 100 do redis.call('getrange', 'lines', i, -1) end",
    "lines in an array": "redis.call('mget', 'lines', 'none', 'lines')",
    "short elements": "redis.call('srandmember', 'set', -250000)",
}


@pytest.mark.parametrize("script", MODEST.values(), ids=MODEST)
def test_a_script_within_the_memory_limit_completes(
    script: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 32 << 20)
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, request("SET", "lines", ":1\r\n" * 250_000), "SADD set a")
    script += " return redis.call('incr', 'done')"
    assert server.ask(client, request("EVAL", script, 0)) == b":1\r\n"


def test_many_short_arguments_do_not_count_as_memory_of_the_script(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 2 << 20)
    server = SimulatedServer().open()
    command = request("EVAL", "return redis.call('incrby', 'a', #ARGV)", 0, *range(100_000))
    assert server.ask(server.connect(), command) == b":100000\r\n"


def test_a_step_of_the_collector_is_not_a_whole_cycle() -> None:
    server = SimulatedServer().open()
    script = "collectgarbage() return tostring(collectgarbage('step'))"
    assert server.ask(server.connect(), request("EVAL", script, 0)) == b"$5\r\nfalse\r\n"


def test_a_script_can_be_killed_between_two_collections() -> None:
    reply, _ = BusyServer().evaluate("for i = 1, 20 do collectgarbage() end", "SCRIPT KILL")
    assert reply.startswith(KILLED)


@pytest.mark.parametrize("is_function", [False, True])
def test_a_script_that_is_killed_in_a_call_leaves_no_state(is_function: bool) -> None:
    """The compiler runs a part of code that has such a function with varargs."""
    endless = "while true do redis.pcall('get', 'a') end"
    varargs = "local function f(a, b, c, ...) return ... end"
    server = BusyServer()
    if is_function:
        code = f"""#!lua name=a
            local count = 0
            redis.register_function('count', function() return count end)
            redis.register_function('endless', function() count = 1 {endless} end)"""
        server.ask(server.author, request("FUNCTION", "LOAD", code))
        server.busy_io.actions.append(lambda: server.other.send(line("FUNCTION KILL")))
        assert server.ask(server.author, "FCALL endless 0").startswith(KILLED)
        assert server.ask(server.author, "FCALL count 0") == b":0\r\n"
    else:
        assert server.evaluate(endless, "SCRIPT KILL")[0].startswith(KILLED)
        assert server.evaluate(f"{varargs} return f(1, 2, 3, 4)")[0] == b":4\r\n"


def test_unfinished_coroutines_leave_no_memory_behind() -> None:
    script = """
        local threads = {}
        for i = 1, ARGV[1] do
          threads[i] = coroutine.wrap(function() coroutine.yield() end)
          if i % 2 == 0 then threads[i]() end
        end
        threads = nil
        collectgarbage()
        return collectgarbage('count')"""
    server = SimulatedServer().open()
    client = server.connect()
    before_kb, after_kb = (
        int(server.ask(client, request("EVAL", script, 0, count))[1:]) for count in (1, 20_000)
    )
    assert after_kb < before_kb + 100


def test_a_script_is_killed_within_a_few_short_resumes() -> None:
    script = """
        local step = coroutine.wrap(function()
          while true do for i = 1, 1900 do end coroutine.yield() end
        end)
        for i = 1, 20 do step() end"""
    assert BusyServer().evaluate(script, "SCRIPT KILL")[0].startswith(KILLED)


def test_an_error_after_many_tail_calls_is_reported_at_once() -> None:
    """Each tail call is a level of the stack. A kill would repeat the search without a hook."""
    script = """
        local function f(n) if n == 0 then return cjson.decode('[') end return f(n - 1) end
        f(1e5)"""
    checks_for_calls = 400
    reply, _ = BusyServer().evaluate(script, *["PING"] * checks_for_calls, "SCRIPT KILL")
    assert reply.startswith(b"-ERR Expected value")


@pytest.mark.parametrize("position", ["-1e6", "'-1e6'", "2^40 - 1e6"])
def test_an_insertion_far_below_the_start_is_killed(position: str) -> None:
    reply, _ = BusyServer().evaluate(f"table.insert({{}}, {position}, 1)", "SCRIPT KILL")
    assert reply.startswith(KILLED)


@pytest.mark.parametrize("position", ["-1", "-1.5", "2^32 - 1"])
def test_an_insertion_below_the_first_element_moves_all(position: str) -> None:
    script = f"local t = {{[-1] = 1, [0] = 2, 3}} table.insert(t, {position}, 0) "
    reply, _ = BusyServer().evaluate(script + "return table.concat(t, '', -1, 2)")
    assert reply == b"$4\r\n0123\r\n"
