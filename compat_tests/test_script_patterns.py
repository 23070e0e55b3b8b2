"""Typical scripts of applications: locks, rate limiters and queues."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from compat_tests.both import Both

RELEASE = """
if redis.call('get', KEYS[1]) == ARGV[1] then
  return redis.call('del', KEYS[1])
end
return 0
"""
EXTEND = """
local token = redis.call('get', KEYS[1])
if not token or token ~= ARGV[1] then return 0 end
local left = redis.call('pttl', KEYS[1])
if left < 0 then left = 0 end
redis.call('pexpire', KEYS[1], ARGV[2] + left)
return 1
"""
SLIDING_WINDOW = """
redis.call('zremrangebyscore', KEYS[1], '-inf', tonumber(ARGV[1]) - tonumber(ARGV[2]))
local used = redis.call('zcard', KEYS[1])
if used >= tonumber(ARGV[3]) then
  return {0, used, redis.call('zrange', KEYS[1], 0, 0, 'WITHSCORES')}
end
redis.call('zadd', KEYS[1], ARGV[1], ARGV[1] .. ':' .. used)
redis.call('pexpire', KEYS[1], ARGV[2])
return {1, used + 1}
"""
TOKEN_BUCKET = """
local state = redis.call('hmget', KEYS[1], 'tokens', 'at')
local tokens, at = tonumber(state[1]) or tonumber(ARGV[1]), tonumber(state[2]) or tonumber(ARGV[3])
tokens = math.min(tonumber(ARGV[1]), tokens + (tonumber(ARGV[3]) - at) * tonumber(ARGV[2]))
local is_allowed = tokens >= 1
if is_allowed then tokens = tokens - 1 end
redis.call('hset', KEYS[1], 'tokens', tokens, 'at', ARGV[3])
return {is_allowed, tostring(tokens)}
"""
#: As job queues do: packed arguments, JSON, keys made from a prefix.
ADD_JOB = """
local prefix, name, id = unpack(cmsgpack.unpack(ARGV[1]))
local options = cmsgpack.unpack(ARGV[3])
local count = redis.call('INCR', prefix .. 'id')
id = id or tostring(count)
local key = prefix .. id
if redis.call('EXISTS', key) == 1 then return key end
redis.call('HMSET', key, 'name', name, 'data', ARGV[2], 'opts', cjson.encode(options),
  'priority', options.priority or 0)
if options.delay then
  redis.call('ZADD', KEYS[2], options.delay * 0x1000 + bit.band(count, 0xfff), id)
elseif options.lifo then
  redis.call('RPUSH', KEYS[1], id)
else
  redis.call('LPUSH', KEYS[1], id)
end
return id
"""
TAKE_JOB = """
local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[2])
if not id then return {false, redis.call('ZRANGE', KEYS[3], 0, 0, 'WITHSCORES')} end
local job = redis.call('HGETALL', ARGV[1] .. id)
redis.call('HINCRBY', ARGV[1] .. id, 'attempts', 1)
return {job, id}
"""


def test_locks(both: Both) -> None:
    """Only the owner releases and extends; EVALSHA after NOSCRIPT, as clients do."""
    digests = [both.do("SCRIPT", "LOAD", script) for script in (RELEASE, EXTEND)]
    both.do("SET", "lock", "owner", "NX", "PX", "30000")
    both.do("EVALSHA", digests[0], "1", "lock", "other")
    both.do("EVALSHA", digests[1], "1", "lock", "owner", "1000")
    both.approx("PTTL", "lock")
    both.do("SCRIPT", "FLUSH")
    both.error("NOSCRIPT", "EVALSHA", digests[0], "1", "lock", "owner")
    both.do("EVAL", RELEASE, "1", "lock", "owner")
    both.do("EVALSHA", digests[0].upper(), "1", "lock", "owner")


def test_rate_limiters(both: Both) -> None:
    """A window in a sorted set and a bucket in a hash, with fractions."""
    for now in (1000, 1001, 1002, 1003, 1600, 2001, 2002):
        both.do("EVAL", SLIDING_WINDOW, "1", "window", now * 100, "100000", "3")
        both.do("EVAL", TOKEN_BUCKET, "1", "bucket", "2", "0.3", now - 1000)
        both.do("HGETALL", "bucket")


def _packed(both: Both, *values: Any) -> bytes:
    """An array as a client packs it, by a script."""
    items = ", ".join("nil" if value is None else repr(value) for value in values)
    packed: bytes = both.do("EVAL", f"return cmsgpack.pack({{{items}}})", "0")
    return packed


def test_job_queue(both: Both) -> None:
    """Jobs are added in transactions and taken in order; their keys are not declared."""
    names = ("jobs:wait", "jobs:delayed")
    both.do("MULTI")
    for number, options in enumerate(("{}", "{lifo = true}", "{delay = 5}", "{priority = 2}")):
        both.do("EXEC")
        where = _packed(both, "jobs:", f"name{number}")
        packed = both.do("EVAL", f"return cmsgpack.pack({options})", "0")
        both.do("MULTI")
        both.do("EVAL", ADD_JOB, "2", *names, where, '{"to": "someone"}', packed)
    both.do("EXEC")
    for _ in range(4):
        both.do("EVAL", TAKE_JOB, "3", "jobs:wait", "jobs:active", "jobs:delayed", "jobs:")
    both.do("LRANGE", "jobs:active", "0", "-1")


def test_replies_in_both_versions(both: Both) -> None:
    """What a command returns to a script depends on redis.setresp, not on the client."""
    both.do("HSET", "hash", "field", "1")
    both.do("SADD", "set", "1")
    both.do("ZADD", "sorted", "1.5", "a")
    for version in (2, 3):
        for call in (
            "'hgetall', 'hash'",
            "'smembers', 'set'",
            "'zscore', 'sorted', 'a'",
            "'zscore', 'sorted', 'b'",
            "'zrange', 'sorted', 0, -1, 'withscores'",
            "'get', 'missing'",
            "'hmget', 'hash', 'field', 'missing'",
            "'lpop', 'missing', 2",
            "'incrbyfloat', 'float', 0.5",
            "'debug', 'protocol', 'map'",
        ):
            both.do("EVAL", f"redis.setresp({version}) return redis.call({call})", "0")
            script = f"redis.setresp({version}) return type(redis.pcall({call}))"
            both.do("EVAL", script, "0")


def test_read_only_scripts(both: Both) -> None:
    """EVAL_RO and the flag no-writes refuse what may write."""
    both.do("SET", "a", "1")
    for call in ("'get', 'a'", "'set', 'a', 2", "'publish', 'a', 2", "'nonsense'"):
        both.do("EVAL_RO", f"return redis.call({call})", "0")
        both.do("EVAL", f"#!lua flags=no-writes\nreturn redis.call({call})", "0")
        both.do("EVAL_RO", f"#!lua\nreturn redis.call({call})", "0")
    digest = both.do("SCRIPT", "LOAD", "return redis.call('get', KEYS[1])")
    both.do("EVALSHA_RO", digest, "1", "a")
    for first_line in (
        "#!lua", "#!lua flags=", "#!lua flags=allow-oom,allow-stale,allow-cross-slot-keys",
        "#!lua flags=what", "#!lua other=1", "#!python", "#!", "#!lua flags=no-writes,",
    ):  # fmt: skip
        both.do("EVAL", f"{first_line}\nreturn 1", "0")


def test_wrong_calls(both: Both) -> None:
    """Numbers of keys, unknown digests, subcommands."""
    for command in (
        "EVAL", "EVAL 1", "EVAL 1 x", "EVAL 1 -1", "EVAL 1 2 a", "EVALSHA abc 0",
        f"EVALSHA {'a' * 40} 0", f"EVALSHA_RO {'a' * 40} 0", "SCRIPT", "SCRIPT NONSENSE",
        "SCRIPT LOAD", "SCRIPT EXISTS", f"SCRIPT EXISTS {'a' * 40} b", "SCRIPT FLUSH NOW",
        "SCRIPT FLUSH SYNC", "SCRIPT FLUSH async", "SCRIPT KILL", "SCRIPT DEBUG NO",
        "SCRIPT DEBUG MAYBE",
    ):  # fmt: skip
        both.do(*command.split(" "))


def test_long_replies_and_arguments(both: Both) -> None:
    """Thousands of elements, and strings with any bytes."""
    values = [str(number) for number in range(3000)]
    both.do("EVAL", "return redis.call('rpush', KEYS[1], unpack(ARGV))", "1", "list", *values)
    both.do("EVAL", "return redis.call('lrange', KEYS[1], 0, -1)", "1", "list")
    both.do("EVAL", "return {#ARGV, ARGV[1], ARGV[#ARGV]}", "0", *values * 4)
    every_byte = bytes(range(256)) * 300
    both.do("EVAL", "return redis.call('set', KEYS[1], ARGV[1])", "1", "bytes", every_byte)
    both.do("EVAL", "return {redis.call('get', KEYS[1]), #ARGV}", "1", "bytes", "\r\n+x\r\n")


def test_error_statistics(both: Both) -> None:
    """The error of a command in a script is counted once."""
    both.do("CONFIG", "RESETSTAT")
    both.do("EVAL", "return redis.call('select', 99)", "0")
    both.do("EVAL", "return redis.pcall('nonsense')", "0")
    both.do("EVAL", "return redis.error_reply('MINE x')", "0")
    both.do("EVAL", "return redis.pcall('incr') and 1", "0")
    for lines in zip(*both.values("INFO", "errorstats"), strict=True):
        assert lines
    one, other = both.values("INFO", "errorstats")
    assert sorted(one.split()) == sorted(other.split())


def test_sets_without_order_are_sorted_for_scripts(both: Both) -> None:
    both.do("SADD", "set", "c", "a", "b", "aa")
    both.do("EVAL", "return redis.call('sort', 'set', 'by', 'nosort')", "0")


def test_all_commands_in_scripts(both: Both) -> None:
    """DEBUG SET-DISABLE-DENY-SCRIPTS lets a script convert every type of reply."""
    both.do("DEBUG", "SET-DISABLE-DENY-SCRIPTS", "1")
    types = (
        "string", "integer", "double", "bignum", "null", "array", "set", "map", "attrib",
        "verbatim", "true", "false",
    )  # fmt: skip
    for version in (2, 3):
        for kind in types:
            script = f"redis.setresp({version}) return redis.call('debug', 'protocol', '{kind}')"
            both.do("EVAL", script, "0")
    both.do("DEBUG", "SET-DISABLE-DENY-SCRIPTS", "0")
    both.do("EVAL", "return redis.call('debug', 'protocol', 'map')", "0")
