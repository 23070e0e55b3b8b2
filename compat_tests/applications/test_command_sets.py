"""The commands that frameworks of Ruby, PHP and Java send, in the order of a typical job.

Each command must succeed with the reply of Redis. The frameworks themselves do not run here.
test_ruby_and_php.py runs Debian's Sidekiq and Laravel, which lack the commands of later versions.
"""

import hashlib
import shlex
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from compat_tests.both import Both

POP_DUE = (
    'local due = redis.call("zrange", KEYS[1], "-inf", ARGV[1], "byscore", "limit", 0, 1)[1] '
    'return due and redis.call("zrem", KEYS[1], due) == 1 and due'
)
SIDEKIQ = f"""
MULTI; SADD queues default; LPUSH queue:default first second third; ZADD schedule 1.5 later; EXEC
BRPOP queue:critical queue:default 2; LLEN queue:default; LINDEX queue:default -1
SCRIPT LOAD {shlex.quote(POP_DUE)}
EVALSHA {hashlib.sha1(POP_DUE.encode()).hexdigest()} 1 schedule 2.25
MULTI; SADD processes host; EXISTS host; HSET host busy 1 beat 1.5; EXPIRE host 60
RPOP host-signals; UNLINK host:work; HSETNX host:work thread first; EXEC
INCRBY stat:processed 1; INCR stat:failed; MGET stat:processed stat:failed; MSET stat:failed 0
HINCRBY metrics Job|ms 20; BITFIELD histogram OVERFLOW SAT INCRBY u16 #0 1 INCRBY u16 #25 70000
BITFIELD_RO histogram GET u16 #0 GET u16 #1 GET u16 #25; HGETALL metrics; HLEN host:work
ZADD retry 10.5 first 11 second; ZINCRBY retry 5 first; ZCARD retry; ZRANGE retry 0 -1 WITHSCORES
ZSCAN retry 0 MATCH *first* COUNT 100; ZREM retry first; ZPOPMIN retry 1
MULTI; ZADD dead 20 first; ZREMRANGEBYSCORE dead -inf 10; ZREMRANGEBYRANK dead 0 -10000; EXEC
SSCAN queues 0; SMEMBERS processes; SCARD processes; SISMEMBER queues default; TYPE dead
HMGET host busy beat quiet; HGET host busy; HDEL host busy; PERSIST host; TTL host; PTTL host
SET process_cleanup 1 NX EX 60; GET process_cleanup; SREM processes host; PUBLISH events stop
LRANGE queue:default 0 49; LREM queue:default 1 second; RPUSH queue:default first
LMOVE queue:default private RIGHT LEFT; LPOP private; DEL queue:default; FLUSHDB; SCAN 0; PING
"""

RESERVE = """
local payload = redis.call('lpop', KEYS[1])
if not payload then return {false, false} end
local job = cjson.decode(payload)
job.attempts = job.attempts + 1
redis.call('zadd', KEYS[2], ARGV[1], cjson.encode(job))
return {payload, cjson.encode(job), redis.call('llen', KEYS[1]) + redis.call('zcard', KEYS[2])}
"""
REQUEUE = """
local due = redis.call('zrangebyscore', KEYS[1], '-inf', ARGV[1])
redis.call('zremrangebyrank', KEYS[1], 0, #due - 1)
redis.call('rpush', KEYS[3], 1)
return redis.call('rpush', KEYS[2], unpack(due))
"""
THROTTLE = """
if redis.call('exists', KEYS[1]) == 0 then
  redis.call('hmset', KEYS[1], 'until', ARGV[1] + 60, 'count', 0)
  redis.call('expire', KEYS[1], 120)
end
return {redis.call('hincrby', KEYS[1], 'count', 1) <= 1, redis.call('hget', KEYS[1], 'until')}
"""
TAKE_SLOT = """
for index, holder in ipairs(redis.call('mget', unpack(KEYS))) do
  if not holder then return redis.call('set', KEYS[index], ARGV[1], 'EX', 60) and index end
end
"""
RELEASE = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])"
LARAVEL_CACHE = """
SETEX page 60 text; SET visits 1; INCRBY visits 5; DECRBY visits 2; GET page; MGET page visits no
MULTI; SETEX a 60 1; SETEX b 60 2; EXEC; EXPIRE a 100; PERSIST a; PUBLISH broadcast event
ZADD tag:entries -1 page; ZSCAN tag:entries 0 MATCH * COUNT 1000; DEL page tag:entries; FLUSHDB
SCAN 0 MATCH tag:* COUNT 1000
"""

SPRING_SESSION = """
HMSET sessions:old creationTime 1 user me; SADD index:me old; APPEND expires:old ''
EXPIRE expires:old 1800; EXPIRE sessions:old 2100; PUBLISH event:created:old ''
RENAME sessions:old sessions:new; RENAME expires:old expires:new; SADD index:me new
SREM index:me old; SMEMBERS index:me; HGETALL sessions:new; PERSIST sessions:new
"""


def run(both: Both, commands: str) -> None:
    for command in commands.strip().replace("\n", ";").split(";"):
        assert "ErrorReply" not in repr(both.do(*shlex.split(command))), command


def test_sidekiq(both2: Both) -> None:
    both = both2.another(protocol=3)
    info = both.meridian.value("INFO")
    assert b"\nredis_version:7." in info and b"\nmaxmemory_policy:noeviction" in info
    both.error("NOSCRIPT", "EVALSHA", "0" * 40, 1, "schedule", 1)
    run(both, SIDEKIQ)


def test_laravel(both2: Both) -> None:
    do = both2.do
    do("ZADD", "delayed", 5, '{"attempts":0}')
    assert do("EVAL", RESERVE, 2, "queue", "reserved", 90) == [None, None]
    assert do("EVAL", REQUEUE, 3, "delayed", "queue", "notify", 10) == 1
    run(both2, "BLPOP notify 1; LRANGE queue 0 -1; ZRANGE delayed 0 -1")
    assert do("ZREM", "reserved", do("EVAL", RESERVE, 2, "queue", "reserved", 90)[1]) == 1
    assert [do("EVAL", THROTTLE, 1, "limit", 0)[0] for _ in range(2)] == [1, None]
    assert [do("EVAL", TAKE_SLOT, 2, "one", "two", owner) for owner in "abc"] == [1, 2, None]
    assert [do("EVAL", RELEASE, 1, "one", owner) for owner in "ba"] == [None, 1]
    run(both2, LARAVEL_CACHE)


def test_spring_session(both2: Both) -> None:
    listener = both2.another()
    try:
        run(both2, "CONFIG GET notify-keyspace-events; CONFIG SET notify-keyspace-events Egx")
        run(listener, "SUBSCRIBE __keyevent@0__:del; SUBSCRIBE __keyevent@0__:expired")
        run(listener, "PSUBSCRIBE event:created:*")
        run(both2, SPRING_SESSION)
        assert listener.reply()[2] == b"event:created:old"
        # Not PEXPIRE: if the time is up before it ends, Redis reports `del`, not `expired`.
        both2.do("GETEX", "expires:new", "PX", 20)
        both2.eventually(0, "EXISTS", "expires:new")
        assert listener.reply()[1:] == [b"__keyevent@0__:expired", b"expires:new"]
        both2.do("DEL", "sessions:new")
        assert listener.reply()[1:] == [b"__keyevent@0__:del", b"sessions:new"]
    finally:
        both2.do("CONFIG", "SET", "notify-keyspace-events", "")
