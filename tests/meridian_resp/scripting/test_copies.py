"""A script cannot make Python keep many copies of a string that Lua has only once."""

import tracemalloc
from collections.abc import Iterator

import pytest

from meridian_resp.scripting import interpreter
from meridian_resp.server import accounting, script_calls
from tests.harness.simulated_server import SimulatedServer, request

LIMIT = 8 << 20
ENDED = b"The script exceeds the memory limit of scripts"
#: `s` has 1 MB, and `t` has it 100 times.
REPEATED = "local s, t = ('x'):rep(1e6), {} for i = 1, 100 do t[i] = s end "


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[SimulatedServer]:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", LIMIT)
    server = SimulatedServer().open()
    assert evaluate(server, "return 1") == b":1\r\n"
    tracemalloc.start()
    yield server
    tracemalloc.stop()


def evaluate(server: SimulatedServer, script: str, *arguments: str) -> bytes:
    return server.ask(server.connect(), request("EVAL", script, 0, *arguments))


def peak_bytes() -> int:
    return tracemalloc.get_traced_memory()[1]


@pytest.mark.parametrize(
    "call",
    [
        "redis.call('exists', unpack(t))",
        "redis.pcall('exists', unpack(t))",
        "redis.acl_check_cmd('exists', unpack(t))",
        "pcall(redis.call, 'exists', unpack(t))",
        "coroutine.resume(coroutine.create(function() redis.call('exists', unpack(t)) end))",
        f"redis.call('exists'{', s' * 100})",
        f"redis.call('exists'{', nil' * 20}, unpack(t))",
        "pcall(function() select = nil end) redis.call('exists', unpack(t))",
        "pcall(function() getmetatable('').__len = os end) redis.call('exists', unpack(t))",
    ],
    ids=lambda call: call[:40],
)
def test_repeated_arguments_end_the_script(server: SimulatedServer, call: str) -> None:
    assert ENDED in evaluate(server, f"{REPEATED} {call} return 1")
    assert peak_bytes() < LIMIT
    assert evaluate(server, "return redis.call('incr', 'a')") == b":1\r\n"


def test_a_large_call_within_the_limit_works(server: SimulatedServer) -> None:
    script = f"{REPEATED} return redis.call('rpush', 'a', 1, 2.5, unpack(t, 1, 8))"
    assert evaluate(server, script) == b":10\r\n"


def test_a_script_can_pass_all_its_arguments_to_a_command(server: SimulatedServer) -> None:
    arguments = [letter * 1_000_000 for letter in "abcdefghij"]
    script = "return redis.call('exists', unpack(ARGV))"
    assert evaluate(server, script, *arguments) == b":0\r\n"


@pytest.mark.parametrize(
    "body",
    [
        "redis.pcall('incr', s, s)",
        "t[i] = coroutine.create(function() redis.call('incr', s, s) end) coroutine.resume(t[i])",
        "xpcall(function() redis.acl_check_cmd('no', s) end, type)",
    ],
)
def test_caught_errors_do_not_keep_their_arguments(server: SimulatedServer, body: str) -> None:
    assert evaluate(server, f"{REPEATED} for i = 1, 100 do {body} end return 1") == b":1\r\n"
    assert peak_bytes() < LIMIT


def test_a_library_cannot_repeat_a_long_description(server: SimulatedServer) -> None:
    code = """#!lua name=a
    local s = ('x'):rep(5e5)
    for i = 1, %d do
      redis.register_function{function_name = 'f' .. i, callback = function() end, description = s}
    end"""
    client = server.connect()
    assert b"descriptions" in server.ask(client, request("FUNCTION", "LOAD", code % 100))
    assert peak_bytes() < LIMIT
    assert server.ask(client, request("FUNCTION", "LOAD", code % 2)) == b"$1\r\na\r\n"


def test_a_long_log_message_is_cut(
    server: SimulatedServer, caplog: pytest.LogCaptureFixture
) -> None:
    evaluate(server, "redis.log(redis.LOG_WARNING, ('x'):rep(2e6))")
    assert len(caplog.messages[-1]) == 1 << 20


def test_a_script_that_floods_a_monitor_disconnects_it(
    server: SimulatedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accounting, "MONITORED_BYTES_MAX", 1 << 17)
    monitor = server.connect()
    server.ask(monitor, "MONITOR")
    script = "local s = ('x'):rep(1e3) for i = 1, ARGV[1] do redis.call('echo', s) end return 1"
    for _ in range(10):
        evaluate(server, script, "20")
        assert monitor.take().count(b'"echo"') == 20
    assert evaluate(server, script, "10000") == b":1\r\n"
    assert peak_bytes() < LIMIT
    assert not server.node.conditions.monitors


def test_unread_lines_of_a_monitor_count(
    server: SimulatedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accounting, "MONITORED_BYTES_MAX", 1 << 17)
    server.ask(server.connect(), "MONITOR")
    for _ in range(30):
        evaluate(server, "redis.call('echo', ('x'):rep(1e4))")
    assert not server.node.conditions.monitors


def test_a_binary_argument_for_a_monitor_needs_little_memory(server: SimulatedServer) -> None:
    server.ask(server.connect(), "MONITOR")
    evaluate(server, r"redis.call('exists', ('\255'):rep(2e5))")
    assert peak_bytes() < LIMIT


@pytest.mark.parametrize("mode", ["", "BCAST"])
def test_tracked_keys_count_as_memory_of_the_script(
    server: SimulatedServer, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    monkeypatch.setattr(script_calls, "TRACKED_BYTES_MAX", 1 << 20)
    client = server.connect()
    server.ask(client, f"CLIENT TRACKING ON {mode}".strip())
    script = "local s = ('x'):rep(1e4) for i = 1, 2000 do redis.pcall('get', s .. i % ARGV[1]) end"
    assert ENDED in server.ask(client, request("EVAL", script, 0, 2000))
    assert peak_bytes() < LIMIT
    assert server.ask(client, request("EVAL", script, 0, 50)) == b"$-1\r\n"


def test_the_error_codes_of_scripts_do_not_pile_up(server: SimulatedServer) -> None:
    for code in ["X" * 1000, *map(str, range(200)), "0"]:
        evaluate(server, "return {err = ARGV[1] .. ' text'}", code)
    counts = server.node.accounting.errors_by_code
    assert (len(counts), sum(counts.values()), counts["0"]) == (128, 202, 2)
    assert max(map(len, counts)) == 3
