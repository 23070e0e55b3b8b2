"""Builds the table of all commands from the modules that the packages list.

The modules are imported when the table is built, so importing one command module does not import
the others.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from importlib import import_module

from meridian_resp import commands, scripting, transfer, types
from meridian_resp.config.redis_values import CommandRename
from meridian_resp.session.handlers import Command
from meridian_resp.session.registry import CommandTable

logger = logging.getLogger("meridian")

#: The commands of Redis 7.0. A configuration may rename or disable those that Meridian does not
#: have yet. Any other unknown name is an error, because a typing mistake could leave a command
#: enabled.
_REDIS_COMMANDS = """
acl append asking auth bgrewriteaof bgsave bitcount bitfield bitfield_ro bitop bitpos blmove
blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin client cluster command config copy
dbsize debug decr decrby del discard dump echo eval eval_ro evalsha evalsha_ro exec exists
expire expireat expiretime failover fcall fcall_ro flushall flushdb function geoadd geodist
geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch
geosearchstore get getbit getdel getex getrange getset hdel hello hexists hget hgetall hincrby
hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen hvals incr incrby
incrbyfloat info keys lastsave latency lcs lindex linsert llen lmove lmpop lolwut lpop lpos
lpush lpushx lrange lrem lset ltrim memory mget migrate module monitor move mset msetnx multi
object persist pexpire pexpireat pexpiretime pfadd pfcount pfdebug pfmerge pfselftest ping
psetex psubscribe psync pttl publish pubsub punsubscribe quit randomkey readonly readwrite
rename renamenx replconf replicaof reset restore restore-asking role rpop rpoplpush rpush
rpushx sadd save scan scard script sdiff sdiffstore select set setbit setex setnx setrange
shutdown sinter sintercard sinterstore sismember slaveof slowlog smembers smismember smove sort
sort_ro spop spublish srandmember srem sscan ssubscribe strlen subscribe substr sunion
sunionstore sunsubscribe swapdb sync time touch ttl type unlink unsubscribe unwatch wait watch
xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange
xsetid xtrim zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount
zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank
zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore
zrevrank zscan zscore zunion zunionstore
"""


def command_modules() -> Iterator[str]:
    """Yields the full names of all modules that declare commands."""
    for name in commands.MODULES:
        yield f"{commands.__name__}.{name}"
    for name in types.TYPES:
        package = import_module(f"{types.__name__}.{name}")
        for module in package.MODULES:
            yield f"{package.__name__}.{module}"
    for name in scripting.MODULES:
        yield f"{scripting.__name__}.{name}"
    for name in transfer.MODULES:
        yield f"{transfer.__name__}.{name}"


def build_table() -> CommandTable[Command]:
    specs: list[Command] = []
    for name in command_modules():
        module = import_module(name)
        for value in vars(module).values():
            # Skip imported functions, which are declared in other modules.
            if getattr(value, "__module__", None) == name:
                specs.extend(getattr(value, "command_specs", ()))
    return CommandTable(specs)


def renamed_table(renames: Iterable[CommandRename]) -> CommandTable[Command]:
    """Returns all commands after applying `rename-command`.

    Raises:
        ValueError: there is no such command, or the new name is taken.
    """
    table = build_table()
    for rename in renames:
        name = rename.old.decode("latin-1").lower()
        if table.find(rename.old) is None and name in _REDIS_COMMANDS.split():
            logger.warning("rename-command: this version has no command %s", name.upper())
        else:
            table.rename(rename.old, rename.new)
    return table
