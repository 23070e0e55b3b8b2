"""Scripts that use Lua in unusual ways get a reply, and do not harm the server."""

import pytest

from meridian_resp.scripting import interpreter
from tests.harness.simulated_server import SimulatedServer, request

TOO_MANY = b"too many results to unpack"
FAILING = "setmetatable({err = 'MINE'}, {__index = function() redis.call('no') end})"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("return {unpack({}, 0, 2^31 - 1)}", TOO_MANY),
        ("return {unpack({}, '-2147483648', '2147483647')}", TOO_MANY),
        ("return {unpack({}, 2^31, 2^31 - 1)}", TOO_MANY),
        ("return {unpack({1}, 1 - 2^31)}", TOO_MANY),
        (
            "local function f(a, b, c, ...) return ... end "
            "return {meridian_unpack({7, n = 1}, 0, 2^31 - 1)}",
            b"*1\r\n:7\r\n",
        ),
        ("return {unpack({[0] = 7, 8}, 0)}", b"*2\r\n:7\r\n:8\r\n"),
        ("local s = ('-'):rep(20000) return {s:find(s, 1, true)}", b":20000"),
        (
            "return coroutine.wrap(function() error({err='MINE', line=1, source={}}) end)()",
            b"-MINE",
        ),
        ("table.insert(_G, 1)", b"readonly table"),
        ("table.insert(redis.call('set', 'a', 1), 1)", b"readonly table"),
        ("local t = {} table.insert(t, 2) table.insert(t, 1, 1) return t", b":1\r\n:2\r\n"),
        ("redis.log(0 / 0, 'text')", b"Invalid debug level"),
        (f"return {FAILING}", b"-MINE"),
        (f"error({FAILING})", b"-MINE"),
        ("error({err = setmetatable({}, {__tostring = redis.call})})", b"-ERR unknown error"),
        ("loadstring('error(1)', '@\\255')()", b"-ERR \xff:1: 1 script: "),
        ("error({})", b"-ERR unknown error script: "),
        ("error({err = true})", b"-ERR unknown error script: "),
        ("return {struct.unpack('BB', 'abcd', 1.5)}", b":97\r\n:98\r\n:3\r\n"),
        ("return {struct.unpack('B', 'abcd', 4.5)}", b":100\r\n:5\r\n"),
        ("local t = {} table.insert(t, loadstring('return 7')) return t[1]()", b":7\r\n"),
        ("return select('#', load(function() end))", b":1\r\n"),
        ("return tostring(cjson.decode('null'))", b"userdata: (nil)\r\n"),
        ("return not getmetatable(cjson.null)", b":1\r\n"),
        ("return tostring(cjson.decode('NaN'))", b"$3\r\nnan\r\n"),
        (
            r"return struct.pack('>ff', struct.unpack('>ff', '\127\192\0\0\255\192\0\0'))",
            b"\x7f\xc0\0\0\xff\xc0\0\0",
        ),
        ("return cjson.encode({[1798531200123] = 1})", b'{"1798531200123":1}'),
        ("return cjson.decode(cjson.encode({7, [2^31] = 8}))['2147483648']", b":8\r\n"),
        ("return cjson.encode({redis.call('set', 'a', 1)})", b'[{"ok":"OK"}]'),
        ("return cmsgpack.pack(redis.call('set', 'a', 1))", b"\x81\xa2ok\xa2OK"),
    ],
)
def test_reply(script: str, expected: bytes) -> None:
    server = SimulatedServer().open()
    assert expected in server.ask(server.connect(), request("EVAL", script, 0))


@pytest.mark.parametrize("call", ["work()", "coroutine.wrap(work)()"])
def test_an_interrupt_does_not_let_the_collector_cut_a_large_stack_frame(call: str) -> None:
    """Each `sub` makes a collection due, and leaves the top of the stack low until `type` runs."""
    script = f"""
        local s = ('x'):rep(1e5)
        local function work()
          for i = 1, 2e4 do
            type(s:sub(i % 999 + 1))
            for j = 1, i % 3 do end
            math.max({"0, " * 200} 0)
          end
          return 1
        end
        return {call}"""
    server = SimulatedServer().open()
    assert server.ask(server.connect(), request("EVAL", script, 0)) == b":1\r\n"


@pytest.mark.parametrize("item", ["a?", "b*", "b-"])
@pytest.mark.parametrize(
    "call", ["string.find(s, p)", "s:match(p)", "s:gmatch(p)()", "s:gfind(p)()", "s:gsub(p, '')"]
)
def test_a_huge_pattern_does_not_overflow_the_stack(call: str, item: str) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    script = f"local s, p = ('a'):rep(ARGV[1]), ARGV[2]:rep(ARGV[1]) .. 'a*' {call} return 1"
    assert server.ask(client, request("EVAL", script, 0, 9999, item)) == b":1\r\n"
    reply = server.ask(client, request("EVAL", script, 0, 500_000, item))
    assert reply.startswith(b"-ERR user_script:1: pattern too complex")


@pytest.mark.parametrize(
    "script",
    [
        "return ('a'):match('[')",
        "return {err = 'ERR ' .. select(2, pcall(string.find, 'a', '['))}",
    ],
)
def test_an_error_names_no_place_outside_the_script(script: str) -> None:
    server = SimulatedServer().open()
    reply = server.ask(server.connect(), request("EVAL", script, 0))
    assert reply == b"-ERR malformed pattern (missing ']')\r\n"


@pytest.mark.parametrize(
    "condition",
    [
        r"#redis.error_reply('A \nb' .. ('\n'):rep(1e6) .. 'c\r\n').err == 1e6 + 4",
        r"redis.error_reply('A ' .. ('\n'):rep(1e6)).err == 'A '",
        "cjson.decode(('1'):rep(1e6)) == math.huge",
        "cjson.decode('+' .. ('1'):rep(1e6)) == math.huge",
    ],
)
def test_a_long_text_does_not_hang_a_library(condition: str) -> None:
    server = SimulatedServer().open()
    assert server.ask(server.connect(), request("EVAL", f"return {condition}", 0)) == b":1\r\n"


@pytest.mark.parametrize(
    "script",
    [
        "\nreturn redis.call('no')",
        "\nreturn redis.call()",
        "\nreturn redis['call']('no')",
        "\nreturn redis.acl_check_cmd('no')",
        "\nreturn redis.call('no', 1, 2, 3, 4, 5, 6, 7, 8, 9)",
        "return -- it's a comment\nredis . call 'no'",
        "local function f()\nreturn redis.call('no') end\nf()",
        "local function f()\nreturn redis.call('no'):len() end\nf()",
        "return redis.call('echo', (function()\nreturn redis.call('no') end)())",
        "local rcall = redis.call\nreturn rcall('no')",
        "local redis = redis local c = redis.call;\nreturn c('no')",
        "local s = '\\'' .. [=[ ]] \" ]=] --[[\n' ]] return redis.call('no')",
    ],
)
def test_the_error_of_a_returned_call_names_its_line(script: str) -> None:
    server = SimulatedServer().open()
    reply = server.ask(server.connect(), request("EVAL", script, 0))
    assert reply.endswith(b" on @user_script:2.\r\n")


@pytest.mark.parametrize(
    "script",
    [
        "return #'return redis.call()' - 17",
        "return #[[return redis.call()]] - 17",
        "return redis.call('incr', 'a') + 1",
        "local function f() return redis.call('echo', 'a)'):byte(1, 2) end return #{f()}",
        "local c = redis.call local function f(c) return c({1, 1}) end return #{f(unpack)}",
        "local c = redis.call function c() return 1, 1 end "
        "return #{(function() return c() end)()}",
        "do local unpack = redis.call end return #{(function() return unpack({1, 1}) end)()}",
        "return select('#', 1, 1, (function() return redis['debug']() end)())",
        "local redis = {call = unpack} return #{(function() return redis.call({1, 1}) end)()}",
        "local function f(n) if n == 0 then return redis.call('incrby', 'a', 2) end "
        "return f(n - 1) end return f(1e5)",
    ],
)
def test_texts_and_other_tail_calls_keep_their_meaning(script: str) -> None:
    server = SimulatedServer().open()
    assert server.ask(server.connect(), request("EVAL", script, 0)) == b":2\r\n"


@pytest.mark.parametrize("count", [2, 3, 4, 50])
@pytest.mark.parametrize("body", ["return ...", "return arg", "p0 = p0 .. 1 return ..."])
@pytest.mark.parametrize("is_loaded", [False, True])
def test_missing_arguments_do_not_overflow_the_stack(
    count: int, body: str, is_loaded: bool
) -> None:
    names = ", ".join(f"p{number}" for number in range(count))
    script = f"""
        local function f({names}, ...) {body} end
        local function nested(depth) (depth == 0 and f or nested)(depth - 1) end
        for depth = 1, 200 do coroutine.wrap(nested)(depth) end
        collectgarbage()
        return 1"""
    server = SimulatedServer().open()
    words = ("return loadstring(ARGV[1])()", 0, script) if is_loaded else (script, 0)
    assert server.ask(server.connect(), request("EVAL", *words)) == b":1\r\n"


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        ("function(a, b, c, ...) return a .. c .. select('#', ...) .. ... end", b"1334"),
        ("function(a, b, c, ...) return tostring(arg) .. ... end", b"nil4"),
        ("function(a, b, c, ...) return arg.n .. arg[1] end", b"34"),
        ("function(a, b, c, d, e, f, g, ...) return tostring(g) .. #{...} end", b"nil0"),
        ("function(a, b, c, ...) local unpack, arg = 7, 8 return unpack .. ... end", b"74"),
        ("function(a, --[=[ ) ]] ]=] b, -- end\r c, ... --\n) return ... .. '' end", b"4"),
        ('function(a, b, c, ...) return \'end\\\\\' .. "\\"end" .. [[ end]] .. ... end', b"end4"),
        (
            "function(a, b, c, ...) for _ = 1, 2 do if a then a = a .. ... end end return a end",
            b"144",
        ),
        (
            "function(a, b, c, ...) return (function(d, e, f, ...) return ... end)(0, ...) end",
            b"6",
        ),
        ("function(a, b, c, ...)\nlocal d = ...\nerror('here') end", b"user_script:3: here"),
    ],
)
def test_a_function_with_many_parameters_and_varargs(function: str, expected: bytes) -> None:
    server = SimulatedServer().open()
    script = f"return select(2, pcall({function}, 1, 2, 3, '4', nil, '6')) -- end"
    reply = server.ask(server.connect(), request("EVAL", script, 0))
    assert reply.startswith(b"$")
    assert reply.endswith(expected + b"\r\n")


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("return (function(a, b, c, d, .\0\0) return .\0\0 end)()", b"unexpected zero byte"),
        (
            "return (function(a, b, c, d, ...) a = 1\0end return ... end)()",
            b"unexpected zero byte",
        ),
        ("return #'\0' + #[[\0]] -- \0 ...", b":2\r\n"),
        ("return 1\0", b":1\r\n"),
    ],
)
def test_a_zero_byte_cannot_hide_varargs(script: str, expected: bytes) -> None:
    server = SimulatedServer().open()
    assert expected in server.ask(server.connect(), request("EVAL", script, 0))


@pytest.mark.parametrize(
    "command",
    [
        ("EVAL", " " * 1001, 0),
        ("EVAL", "assert(loadstring((' '):rep(1001)))", 0),
        ("EVAL", "assert(load(string.gmatch((' '):rep(1001), '.')))", 0),
        ("FUNCTION", "LOAD", "#!lua name=long\n" + " " * 1001),
    ],
    ids=["script", "loadstring", "load", "library"],
)
def test_code_that_could_overflow_the_lexer_is_refused(
    command: tuple[str | int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(interpreter, "CODE_BYTES_MAX", 1000)
    server = SimulatedServer().open()
    client = server.connect()
    assert b"code may have at most 1000 bytes" in server.ask(client, request(*command))
    assert server.ask(client, request("EVAL", "return 1".ljust(1000), 0)) == b":1\r\n"


def test_error_handlers_do_not_nest_deep_matches() -> None:
    script = """
        local text, malformed = ('a'):rep(9999), ('a?'):rep(9999) .. '%'
        local function fail() text:find(malformed) end
        return select(2, xpcall(fail, fail))"""
    server = SimulatedServer().open()
    assert b"error in error handling" in server.ask(server.connect(), request("EVAL", script, 0))


@pytest.mark.parametrize("function", ["redis.call", "redis.acl_check_cmd"])
def test_an_argument_does_not_outlive_its_coroutine(function: str) -> None:
    """The strings overwrite the memory of the coroutine."""
    script = f"""
        for round = 1, 50 do
          coroutine.wrap(function() pcall({function}, 'get', {{}}) end)()
          collectgarbage()
          local texts = {{}}
          for size = 130, 230 do texts[size] = ('x'):rep(size) end
          redis.pcall('nonsense')
        end
        return 1"""
    server = SimulatedServer().open()
    assert server.ask(server.connect(), request("EVAL", script, 0)) == b":1\r\n"


@pytest.mark.parametrize("function", ["redis.call", "redis.acl_check_cmd"])
def test_garbage_is_collected_at_the_limit_of_nested_calls(
    function: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Lua cannot call a finalizer there. Its error would skip the stack frames of Python."""
    script = f"""
        for i = 1, 500 do redis.call('xadd', 's', '*', 'a', i) end
        local function nest(depth)
          if depth > 0 then return pcall(nest, depth - 1) end
          for i = 1, 20 do redis.call('xrange', 's', '-', '+') end
        end
        for depth = 194, 200 do
          for i = 1, 20 do pcall({function}, 'nonsense') end
          nest(depth)
        end
        return redis.call('ping')"""
    server = SimulatedServer().open()
    assert server.ask(server.connect(), request("EVAL", script, 0)) == b"+PONG\r\n"
    assert "ERROR" not in caplog.text


@pytest.mark.parametrize("number", ["0 / 0", "1 / 0", "-1 / 0"])
@pytest.mark.parametrize(
    ("setting", "condition"),
    [
        ("math.randomseed", "math.random(1) == 1"),
        ("cjson.encode_number_precision", "cjson.encode(1.5) == '1.5'"),
        ("cjson.decode_max_depth", "cjson.decode_max_depth() == 1000"),
    ],
)
def test_a_setting_that_is_not_finite_does_not_harm_the_next_script(
    setting: str, condition: str, number: str
) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, request("EVAL", f"{setting}({number})", 0))
    assert server.ask(client, request("EVAL", f"return {condition}", 0)) == b":1\r\n"
