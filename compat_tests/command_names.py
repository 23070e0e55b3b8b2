"""The commands that are compared, by group."""

CONNECTION = ("ping", "echo", "auth", "hello", "select", "quit", "reset", "client")
STRINGS = (
    "append", "decr", "decrby", "get", "getdel", "getex", "getrange", "getset", "incr", "incrby",
    "incrbyfloat", "lcs", "mget", "mset", "msetnx", "psetex", "set", "setex", "setnx", "setrange",
    "strlen", "substr",
)  # fmt: skip
BITMAPS = ("bitcount", "bitfield", "bitfield_ro", "bitop", "bitpos", "getbit", "setbit")
HYPERLOGLOGS = ("pfadd", "pfcount", "pfmerge")
HASHES = (
    "hdel", "hexists", "hget", "hgetall", "hincrby", "hincrbyfloat", "hkeys", "hlen", "hmget",
    "hmset", "hrandfield", "hscan", "hset", "hsetnx", "hstrlen", "hvals",
)  # fmt: skip
LISTS = (
    "lindex", "linsert", "llen", "lmove", "lmpop", "lpop", "lpos", "lpush", "lpushx", "lrange",
    "lrem", "lset", "ltrim", "rpop", "rpoplpush", "rpush", "rpushx",
)  # fmt: skip
BLOCKING = (
    "blmove", "blmpop", "blpop", "brpop", "brpoplpush", "bzmpop", "bzpopmax", "bzpopmin",
)  # fmt: skip
SETS = (
    "sadd", "scard", "sdiff", "sdiffstore", "sinter", "sintercard", "sinterstore", "sismember",
    "smembers", "smismember", "smove", "spop", "srandmember", "srem", "sscan", "sunion",
    "sunionstore",
)  # fmt: skip
SORTED_SETS = (
    "zadd", "zcard", "zcount", "zdiff", "zdiffstore", "zincrby", "zinter", "zintercard",
    "zinterstore", "zlexcount", "zmpop", "zmscore", "zpopmax", "zpopmin", "zrandmember", "zrange",
    "zrangebylex", "zrangebyscore", "zrangestore", "zrank", "zrem", "zremrangebylex",
    "zremrangebyrank", "zremrangebyscore", "zrevrange", "zrevrangebylex", "zrevrangebyscore",
    "zrevrank", "zscan", "zscore", "zunion", "zunionstore",
)  # fmt: skip
STREAMS = (
    "xack", "xadd", "xautoclaim", "xclaim", "xdel", "xgroup", "xinfo", "xlen", "xpending",
    "xrange", "xread", "xreadgroup", "xrevrange", "xsetid", "xtrim",
)  # fmt: skip
GEO = (
    "geoadd", "geodist", "geohash", "geopos", "georadius", "georadius_ro", "georadiusbymember",
    "georadiusbymember_ro", "geosearch", "geosearchstore",
)  # fmt: skip
GENERIC = (
    "copy", "dbsize", "del", "exists", "expire", "expireat", "expiretime", "flushall", "flushdb",
    "keys", "move", "object", "persist", "pexpire", "pexpireat", "pexpiretime", "pttl",
    "randomkey", "rename", "renamenx", "scan", "sort", "sort_ro", "swapdb", "touch", "ttl", "type",
    "unlink", "dump", "restore", "migrate", "restore-asking",
)  # fmt: skip
SERVER = (
    "bgsave", "command", "config", "debug", "info", "lastsave", "latency", "memory", "monitor",
    "save", "shutdown", "slowlog", "time", "acl", "sync", "psync", "replconf", "replicaof",
    "slaveof", "bgrewriteaof",
)  # fmt: skip
CLUSTER = ("cluster", "asking", "readonly", "readwrite")
PUBSUB = (
    "publish", "pubsub", "psubscribe", "punsubscribe", "spublish", "ssubscribe", "subscribe",
    "sunsubscribe", "unsubscribe",
)  # fmt: skip
TRANSACTIONS = ("multi", "exec", "discard", "watch", "unwatch")
SCRIPTING = ("eval", "eval_ro", "evalsha", "evalsha_ro", "function", "script")

COMMANDS = (
    *CONNECTION, *STRINGS, *BITMAPS, *HYPERLOGLOGS, *HASHES, *LISTS, *BLOCKING, *SETS,
    *SORTED_SETS, *STREAMS, *GEO, *GENERIC, *SERVER, *CLUSTER, *TRANSACTIONS, *PUBSUB, *SCRIPTING,
)  # fmt: skip
#: Since Redis 7.2 they accept more arguments.
WITH_LATER_ARITY = ("zrank", "zrevrank")
#: The tips that differ in Redis 7.4. Cluster clients route these commands by them.
LATER_TIPS = {
    **dict.fromkeys(
        ("acl|deluser", "acl|save", "acl|setuser",
         "client|setname", "config|resetstat", "config|rewrite"),
        "request_policy:all_nodes response_policy:all_succeeded",
    ),
    "latency|reset": "request_policy:all_nodes response_policy:agg_sum",
    "msetnx": "",
    "randomkey": "request_policy:all_shards response_policy:special nondeterministic_output",
    "scan": "nondeterministic_output request_policy:special response_policy:special",
}  # fmt: skip

SUBCOMMANDS = {
    "acl": (
        "cat",
        "deluser",
        "dryrun",
        "genpass",
        "getuser",
        "help",
        "list",
        "load",
        "log",
        "save",
        "setuser",
        "users",
        "whoami",
    ),
    "pubsub": ("channels", "help", "numpat", "numsub", "shardchannels", "shardnumsub"),
    "client": (
        "caching",
        "getname",
        "getredir",
        "help",
        "id",
        "info",
        "kill",
        "list",
        "no-evict",
        "pause",
        "reply",
        "setname",
        "tracking",
        "trackinginfo",
        "unblock",
        "unpause",
    ),
    "cluster": (
        "addslots",
        "addslotsrange",
        "bumpepoch",
        "count-failure-reports",
        "countkeysinslot",
        "delslots",
        "delslotsrange",
        "failover",
        "flushslots",
        "forget",
        "getkeysinslot",
        "help",
        "info",
        "keyslot",
        "links",
        "meet",
        "myid",
        "nodes",
        "replicas",
        "replicate",
        "reset",
        "saveconfig",
        "set-config-epoch",
        "setslot",
        "shards",
        "slaves",
        "slots",
    ),
    "command": ("count", "docs", "getkeys", "getkeysandflags", "help", "info", "list"),
    "config": ("get", "help", "resetstat", "rewrite", "set"),
    "function": (
        "delete",
        "dump",
        "flush",
        "help",
        "kill",
        "list",
        "load",
        "restore",
        "stats",
    ),
    "latency": ("doctor", "graph", "help", "histogram", "history", "latest", "reset"),
    "memory": ("doctor", "help", "malloc-stats", "purge", "stats", "usage"),
    "object": ("encoding", "freq", "help", "idletime", "refcount"),
    "script": ("debug", "exists", "flush", "help", "kill", "load"),
    "slowlog": ("get", "help", "len", "reset"),
    "xgroup": ("create", "createconsumer", "delconsumer", "destroy", "help", "setid"),
    "xinfo": ("consumers", "groups", "help", "stream"),
}
QUALIFIED = tuple(f"{parent}|{name}" for parent, names in SUBCOMMANDS.items() for name in names)
