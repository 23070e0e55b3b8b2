"""The same Lua scripts on both servers: values, errors, the sandbox and the libraries."""

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from compat_tests.both import Both

#: Each line is a script without keys.
VALUES = """
return 1
return 3.99
return -3.99
return 1e300
return 0/0
return 'text'
return ''
return true
return false
return nil
return
return {}
return {1,2,{3,'x',{}},true,false,4}
return {1,nil,3}
return {ok='fine'}
return {ok='two\\r\\nlines'}
return {err='MINE and more'}
return {err='ERR two\\nlines'}
return {double=3.25}
return {double=1/0}
return {double=1e100}
return {big_number='12345678901234567890'}
return {map={a=1}}
return {set={a=true}}
return {verbatim_string={format='txt',string='hello'}}
return {verbatim_string={format='a',string='hello'}}
return {verbatim_string='no table'}
return {{err='ERR inside'},{ok='inside'}}
return _G
return function() end
return cjson.null
return coroutine.create(function() end)
local a = {}; setmetatable(a, {__index=function() foo() end}) return a
redis.setresp(3) return {true, false}
redis.setresp(3) return nil
return redis.error_reply('MINE and more')
return redis.error_reply('-MINE and more')
return redis.error_reply('oneword')
return redis.error_reply('')
return redis.error_reply()
return redis.error_reply(1)
return redis.status_reply('fine')
return redis.status_reply()
return redis.sha1hex('')
return redis.sha1hex('abc')
return redis.sha1hex(12)
redis.sha1hex()
return redis.replicate_commands()
return redis.breakpoint()
return redis.debug('x')
return redis.set_repl(redis.REPL_ALL)
redis.set_repl(17)
redis.set_repl()
redis.setresp()
redis.setresp(4)
redis.log(redis.LOG_DEBUG)
redis.log('x', 'y')
redis.log(10, 'y')
return redis.log(redis.LOG_DEBUG, 'quiet', 1, {}, 2)
return {redis.REDIS_VERSION:match('^7%.'), math.floor(redis.REDIS_VERSION_NUM / 65536)}
return {redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING}
return {redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL}
return redis.acl_check_cmd('set', 'a', 'b')
redis.acl_check_cmd('nonsense')
redis.acl_check_cmd()
math.randomseed(10) return {tostring(math.random()), math.random(100), math.random(5, 7)}
math.randomseed('12') return tostring(math.random())
math.randomseed(-1) return tostring(math.random())
return _VERSION
return type(redis.call)
return {type(KEYS), #KEYS, type(ARGV), #ARGV}
return tostring(rawget(_G, 'nothing'))
return type(rawget(_G, 'redis'))
return {pcall(function() return 1, 2 end)}
return {pcall(function() error('mine') end)}
return {pcall(function() error({err='MINE x'}) end)}
return {pcall(function() error('mine', 0) end)}
return {pcall(redis.call, 'nonsense')}
return {xpcall(function() error('mine') end, function(e) return 'handled ' .. e end)}
return {xpcall(function() redis.call('nonsense') end, function(e) return e.err end)}
local f = coroutine.wrap(function(a) return coroutine.yield(a + 1) * 2 end) return {f(1), f(5)}
local c = coroutine.create(function() error('in it') end) return {coroutine.resume(c)}
return loadstring('return 1 + 1')()
return {select('#', loadstring('return 1')), select('#', load(function() end))}
return tostring(loadstring('return +'))
return {loadstring('return +')}
return select(2, loadstring('return +', 'mine'))
local n = 0 return load(function() n = n + 1 return ({'return ', '7'})[n] end)()
local t = {} rawset(t, 'a', 1) return rawget(t, 'a')
return ({('x'):rep(3), ('%d'):format(3), ('a,b'):find(',')})
local t = {3, 1, 2} table.sort(t) return t
return {unpack({1, 2, 3})}
return {string.byte('A'), string.char(66), string.upper('c'), string.reverse('ab')}
return {string.gsub('hello', 'l', 'L')}
return type(collectgarbage('count'))
return type(load(function() error('x') end))
local n = 0 return load(function() n = n + 1 return ({'return ', 7})[n] end)()
return type(load(function() return {} end))
return {{map = redis.call('set', 'a', 'b')}, {set = redis.call('set', 'a', 'b')}}
return struct.pack('>I2' .. string.char(0) .. 'I2', 1, 2)
return {struct.unpack('dc0', struct.pack('d', -0.5) .. 'abc')}
return {struct.unpack('dc0', struct.pack('d', 1.5) .. 'abc')}
return (pcall(struct.unpack, 'dc0', struct.pack('d', 0 / 0) .. 'abc'))
"""

#: Errors that a script does not catch.
ERRORS = """
return a
a = 10
error('mine')
error('mine', 0)
error({err='MINE x'})
error({err='oneword'})
error()
local t = nil; t.x = 1
local t = {} ; t()
return 1 + {}
redis.call()
redis.pcall()
redis.call({})
redis.call('set', 'a', true)
redis.call('nonsense')
return redis.call('nonsense')
redis.call('get')
redis.call('set', 'a')
redis.call('config', 'get', 'x')
redis.call('multi')
redis.call('eval', 'return 1', 0)
redis.call('script', 'flush')
redis.call('client', 'list')
redis.call('select', 99)
redis.call('incrby', 'a', 'x')
return redis.pcall('incrby', 'a', 'x')
return redis.pcall('nonsense')
setmetatable(_G, {})
local g = getmetatable(_G) g.__index = {}
redis = 1
_G = {}
redis.call = function() end
cjson.encode = 1
string.x = 1
rawset(_G, 'x', 1)
rawset(redis, 'x', 1)
rawset(getmetatable(''), 'x', 1)
setmetatable(string, nil)
setmetatable({}, {__newindex = redis}).x = 1
getmetatable('').__index.x = 1
table.insert(_G, 1)
table.insert(redis, 1, 'x')
table.insert(getmetatable(''), 1)
table.insert({}, 1, 2, 3)
table.setn(_G, 3)
print('x')
dofile('x')
loadfile('x')
getfenv(1)
setfenv(1, {})
newproxy()
require('x')
return os.time()
return io
return debug
loadstring(string.dump(function() return 1 end))()
unpack({}, 1, 1e8)
string.rep()
('x'):bad()
math.random(0)
coroutine.create(redis.call)
setmetatable(1, {})
rawset(1, 2, 3)
math.random(1, 2, 3)
"""

NOT_LUA = ("return (", "x", "return 1 return 2", "\x1bLua", "#!lua", "#! lua\nreturn 1")

JSON = """
return cjson.encode({1, 2, 3})
return cjson.encode({})
return cjson.encode({a=1})
return cjson.encode({{}, {{}}})
return cjson.encode('a"b\\c/d\n\t\1\127\200')
return cjson.encode({1.5, 1e15, 1e20, 123456789012345, 0.1, -0, 1/3})
return cjson.encode({true, false, cjson.null})
return cjson.encode({[1]='a', [3]='c'})
local x = cjson.encode({[1]='a', [30]='c'})
return cjson.encode({[0]='a'})
return cjson.encode({[1.5]='a'})
return cjson.encode(nil)
local x = cjson.encode()
cjson.encode(1, 2)
local x = cjson.encode(0/0)
local x = cjson.encode({[{}]=1})
local x = cjson.encode(print)
local x = cjson.encode({f=function() end})
local t = {} t[1] = t local x = cjson.encode(t)
return cjson.decode('[1, 2.5, -3e2, "x", true, false]')
return cjson.decode('{"a": {"b": [10]}}').a.b[1]
return tostring(cjson.decode('null') == cjson.null)
return tostring(cjson.null)
return cjson.decode([["\\u00e9\\ud83d\\ude00\\n\\/\\""]])
return cjson.decode(' \t\r\n 5 ')
return tostring(cjson.decode('12345678901234567890'))
return tostring(cjson.decode('0x1F'))
return {tostring(cjson.decode('NaN')), tostring(cjson.decode('-nan'))}
return tostring(cjson.decode('[1e400]')[1])
return #cjson.decode('[]')
local x = cjson.decode('7' .. string.char(0) .. 'x')
local x = cjson.decode('')
local x = cjson.decode('[1,]')
local x = cjson.decode('[1')
local x = cjson.decode('[1 2]')
local x = cjson.decode('{"a" 1}')
local x = cjson.decode('{"a":1,}')
local x = cjson.decode('{"a":1 "b"}')
local x = cjson.decode('{a:1}')
local x = cjson.decode('{1:1}')
local x = cjson.decode('nope')
local x = cjson.decode('tru')
local x = cjson.decode('"open')
local x = cjson.decode([["\\x"]])
local x = cjson.decode([["\\ud83d"]])
local x = cjson.decode([["\\u12"]])
local x = cjson.decode('1 2')
local x = cjson.decode('[null null]')
local x = cjson.decode('[true "x"]')
local x = cjson.decode('-')
local x = cjson.decode(string.char(0, 65))
local x = cjson.decode(('['):rep(1100))
local x = cjson.decode({})
local x = cjson.decode()
return {cjson._NAME, cjson._VERSION}
return {cjson.encode_sparse_array()}
return {cjson.encode_max_depth(), cjson.decode_max_depth(), cjson.encode_number_precision()}
return {cjson.encode_invalid_numbers(), cjson.decode_invalid_numbers(), cjson.encode_keep_buffer()}
cjson.encode_max_depth(0)
cjson.encode_number_precision(20)
cjson.encode_invalid_numbers('maybe')
local j = cjson.new() j.encode_number_precision(3) return {j.encode(1/3), cjson.encode(1/3)}
local j = cjson.new() j.encode_sparse_array(true) return j.encode({[100]=1})
local j = cjson.new() j.encode_invalid_numbers(true) return j.encode({1/0, -1/0, 0/0})
local j = cjson.new() j.encode_invalid_numbers('null') return j.encode({1/0})
local j = cjson.new() j.decode_invalid_numbers(false) local x = j.decode('0x10')
local j = cjson.new() j.decode_max_depth(2) local x = j.decode('[[[1]]]')
"""

BINARY = """
return cmsgpack.pack(1, -1, 127, 128, 255, 256, 65535, 65536, 2^32 - 1, 2^32, 2^53, 2^63)
return cmsgpack.pack(-32, -33, -128, -129, -32768, -32769, -2^31, -2^31 - 1, -2^63)
return cmsgpack.pack(0.1, 1.5, 1/0, -1/0, 1e300, 5e-324)
return cmsgpack.pack('x', ('y'):rep(40), true, false, nil)
return cmsgpack.pack(('y'):rep(300))
return cmsgpack.pack({}, {1, 2}, {a=1}, {1, nil, 3}, {[0]=1})
local t = {} for i = 1, 20 do t[i] = i end return cmsgpack.pack(t)
local a = {x=nil, y=5} a.x = {x=a} return cmsgpack.pack(a)
cmsgpack.pack()
return {cmsgpack.unpack(cmsgpack.pack(1, -200, 70000, 'text', {1, {2}}, true, -2^40))}
return tostring(cmsgpack.unpack(cmsgpack.pack(0.1)))
return tostring(cmsgpack.unpack(string.char(0xcf, 255, 255, 255, 255, 255, 255, 255, 255)))
return tostring(cmsgpack.unpack(string.char(0xd3, 255, 255, 255, 255, 255, 255, 255, 254)))
return {cmsgpack.unpack_one(cmsgpack.pack('a', 'b'))}
return {cmsgpack.unpack_one(cmsgpack.pack('a', 'b'), 2)}
return {cmsgpack.unpack_limit(cmsgpack.pack('a', 'b', 'c'), 2)}
return {cmsgpack.unpack_limit(cmsgpack.pack('a', 'b', 'c'), 5, 2)}
return {cmsgpack.unpack('')}
local x = cmsgpack.unpack(string.char(0xda))
local x = cmsgpack.unpack(string.char(0xa5) .. 'ab')
local x = cmsgpack.unpack(string.char(0xc1))
local x = cmsgpack.unpack_one('ab', 9)
return {cmsgpack.unpack_limit(cmsgpack.pack(7, 8, 9), 2, 1.5)}
local x = cmsgpack.unpack_limit('ab', -1)
local x = cmsgpack.unpack({})
return struct.pack('>bBhHiIlLT', -1, 255, -2, 65535, -3, 2^32 - 1, -4, 5, 6)
return struct.pack('<bBhHiIlLT', -1, 255, -2, 65535, -3, 2^32 - 1, -4, 5, 6)
return struct.pack('>fdfd', 0.1, 0.1, 1e10, -1e300)
return struct.pack('<fd', -1/0, 1/0)
return struct.pack('dd', 0/0, tonumber('nan'))
return tostring(struct.unpack('d', struct.pack('d', 0/0)))
return struct.pack('sxc0c2', 'zero', 'whole', 'cut')
return struct.pack('!4bi!8bd', 1, 2, 3, 4)
return struct.pack('>i3I5', -2, 258)
return {struct.unpack('>bBhHiIlL', struct.pack('>bBhHiIlL', -1, 255, -2, 65535, -3, 7, -4, 5))}
return {struct.unpack('<i3I5', struct.pack('<i3I5', -2, 258))}
return {struct.unpack('sBc0', struct.pack('sBc0', 'zero', 3, 'abc'))}
return {struct.unpack('<I2', 'abcdef', 3)}
return tostring(select(2, struct.unpack('<df', struct.pack('<df', 0.1, 0.1))))
return {struct.size('bhild'), struct.size('!8bd'), struct.size('c5x')}
struct.size('s')
struct.size('c0')
struct.pack('i', 'x')
struct.pack('i')
struct.pack('q', 1)
struct.pack('i40', 1)
struct.pack('!3i', 1)
struct.pack('c5', 'abc')
struct.unpack('i', 'abc')
struct.unpack('s', 'abc')
struct.unpack('c0', 'abc')
struct.unpack('i', 'abcd', 0)
struct.unpack('>I4', redis.call('GET', 'missing'))
struct.unpack('c0', {})
struct.unpack('b', 'a', 'x')
struct.unpack({}, 'a')
struct.pack({})
struct.size({})
return {struct.unpack('c2', 12)}
return {struct.unpack('i0', 'a')}
return {struct.unpack('b', 'ab', '2')}
return {bit.tobit(0xffffffff), bit.tobit(2^40 + 5), bit.tobit(1.5), bit.tobit('7')}
return {bit.bnot(0), bit.band(12, 10, 8), bit.bor(1, 2, 4), bit.bxor(5, 3, -1)}
return {bit.lshift(1, 31), bit.lshift(3, 33), bit.rshift(-1, 28), bit.arshift(-256, 4)}
return {bit.rol(0x12345678, 12), bit.ror(0x12345678, 12), bit.ror(1, 0), bit.bswap(0x12345678)}
return {bit.tohex(255), bit.tohex(-1, 4), bit.tohex(0xabcdef, -8), bit.tohex(1, 0), bit.tohex(1)}
return {bit.bor(0/0, 1), bit.tobit(1/0), bit.bnot(-1/0), bit.lshift(1, 0/0), bit.tohex(1/0)}
return {bit.tobit(2^52 + 6), bit.tobit(-2^52 - 3), bit.band(1798531200123456789, 0xffff)}
local h = 2166136261 for i = 1, 99 do h = bit.tobit(bit.bxor(h, i) * 16777619) end return h
bit.band()
bit.band(1, 'x')
"""


def lines(text: str) -> list[str]:
    """The scripts of a text, one a line."""
    return text.strip().splitlines()


def test_values(both: Both) -> None:
    """What a script returns becomes the same reply, in both protocol versions."""
    for script in lines(VALUES):
        both.do("EVAL", script, "0")


@pytest.mark.parametrize("script", lines(ERRORS))
def test_errors(both2: Both, script: str) -> None:
    """An error names the script and the line."""
    both2.do("EVAL", script, "0")
    both2.do("EVAL", f"local x = 1\n\n{script}", "0")


@pytest.mark.parametrize("function", ["table.insert", "table.remove", "table.sort", "rawset"])
def test_a_script_cannot_change_the_tables_of_the_next_one(both2: Both, function: str) -> None:
    shared = "{_G, redis, string, table, math, coroutine, cjson, cmsgpack, struct, bit}"
    for arguments in ("t", "t, 1", "t, 1, 1"):
        change = f"found[i] = pcall({function}, {arguments})"
        for body in (change, "found[i] = #t"):
            loop = f"for i, t in ipairs({shared}) do {body} end"
            both2.do("EVAL", f"local found = {{}} {loop} return found", "0")


@pytest.mark.parametrize("script", lines(JSON) + lines(BINARY))
def test_libraries(both2: Both, script: str) -> None:
    """The libraries give the same bytes and the same errors."""
    both2.do("EVAL", script, "0")


@pytest.mark.parametrize("script", NOT_LUA)
def test_compile_errors(both: Both, script: str) -> None:
    both.do("EVAL", script, "0")
    both.do("SCRIPT", "LOAD", script)
