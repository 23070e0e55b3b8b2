"""Intended differences from Redis, each with its reason.

A test may compare less than the bytes only by naming an entry of this table. The page
`docs/compatibility.md` contains it (see `render.py`), so it is written for users.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class KnownDifference:
    """One deliberate difference.

    name: what tests refer to. commands: where it shows. redis, meridian: what each does.
    reason: why that is right.
    """

    name: str
    commands: str
    redis: str
    meridian: str
    reason: str


KNOWN_DIFFERENCES: tuple[KnownDifference, ...] = (
    KnownDifference(
        "clock",
        "TTL, PTTL, EXPIRETIME, PEXPIRETIME, TIME, LASTSAVE",
        "its own clock; TIME in microseconds",
        "its own clock; TIME in whole milliseconds, one reading for many commands of a tick",
        "Two servers never read their clocks at the same instant. The tests allow for the time "
        "between the two requests.",
    ),
    KnownDifference(
        "glob bytes above 127",
        "KEYS, SCAN MATCH, CONFIG GET, COMMAND LIST with a class such as [\\x00-\\xff]",
        "compares signed characters on x86, so the class holds only its two ends",
        "compares bytes",
        "The result of Redis depends on whether the machine's char type is signed.",
    ),
    KnownDifference(
        "order",
        "KEYS, SCAN, RANDOMKEY, sets, large hashes, ZSCAN of large sorted sets, CONFIG GET, "
        "COMMAND, COMMAND LIST, COMMAND DOCS",
        "order of its hash table",
        "order of its own tables",
        "The order is unspecified, and also differs between two Redis processes. The elements are "
        "the same. Both servers list a set of up to 512 integers in ascending order, but only "
        "Redis does so when SPOP or SRANDMEMBER returns all of it.",
    ),
    KnownDifference(
        "random-key-chances",
        "RANDOMKEY",
        "all keys are about equally likely",
        "keys that share their slot with many others, as with a hash tag, are less likely. Of one "
        "slot, only the first 10,000 keys can be returned. A cluster first chooses a partition, "
        "whatever its number of keys",
        "The keys are on disk, in the order of their slots. Use SCAN for a fair sample.",
    ),
    KnownDifference(
        "keys-not-atomic",
        "KEYS while other clients write",
        "returns the keys of one moment",
        "serves other clients meanwhile, except in MULTI, in a script, or after flushes or SWAPDB "
        "have restarted it three times. It returns a key that exists throughout exactly once, "
        "and may or may not return the others",
        "The keys may not fit into memory, and reading them all would stall every client.",
    ),
    KnownDifference(
        "cursor",
        "SCAN, HSCAN, SSCAN, ZSCAN",
        "a bucket number of the hash table",
        "a slot and a position in it",
        "Clients must not interpret cursors. Those of Meridian stay valid after a restart.",
    ),
    KnownDifference(
        "identity",
        "CLIENT ID, CLIENT INFO, CLIENT LIST, HELLO, INFO",
        "ids, addresses, memory sizes and ages of its connections; run id",
        "the same fields with its own values",
        "They describe the process and its connections.",
    ),
    KnownDifference(
        "info-fields",
        "INFO",
        "all its fields",
        "leaves out those that it does not measure, such as `total_net_repl_input_bytes`, "
        "`total_net_repl_output_bytes` and `clients_in_timeout_table`; `avg_ttl` is always 0",
        "A constant 0 would look like a measurement. The growth of `master_repl_offset` shows "
        "how many bytes of commands each replica gets.",
    ),
    KnownDifference(
        "memory",
        "MEMORY USAGE, MEMORY STATS, MEMORY DOCTOR, MEMORY MALLOC-STATS, INFO memory",
        "bytes of jemalloc",
        "estimates of the bytes a key takes in memory. MEMORY STATS lacks fields such as "
        "`startup.allocated` and those of the allocator. Its `lua.caches` and "
        "`functions.caches` count source code, and `cluster.links` counts unsent bytes",
        "Meridian uses another allocator and other representations of values.",
    ),
    KnownDifference(
        "used-memory",
        "used_memory in INFO",
        "allocated bytes, which maxmemory limits",
        "the resident size of the process if maxmemory is 0, otherwise the size of the cached "
        "keys and values. So it drops when a limit is set",
        "Dashboards divide it by maxmemory, so it counts what that limit counts. "
        "used_memory_rss is always the resident size.",
    ),
    KnownDifference(
        "latency-events",
        "LATENCY LATEST, HISTORY, GRAPH, DOCTOR",
        "also have events such as `expire-cycle`, `eviction-cycle` and `fork`",
        "have only `command` and `fast-command`",
        "Only commands are measured for them. See /metrics for the other work of the server.",
    ),
    KnownDifference(
        "encoding",
        "OBJECT ENCODING, OBJECT REFCOUNT, DEBUG OBJECT",
        "int, embstr or raw, and shared or not, depending on the key's history. A new limit for "
        "listpacks applies to a collection when it is next written",
        "the same, by the value alone. A new limit applies to all collections at once",
        "The history of a value is not stored on disk.",
    ),
    KnownDifference(
        "set-encoding",
        "OBJECT ENCODING of a set of integers after SDIFFSTORE, or SPOP with a count",
        "SDIFFSTORE may store a hashtable; SPOP of most members may turn one into an intset",
        "SDIFFSTORE stores an intset; a hashtable stays one until the set is loaded from disk",
        "Redis' encoding depends on the algorithm that it chooses. The members are the same.",
    ),
    KnownDifference(
        "hyperloglog",
        "PFADD, PFCOUNT, GET of a HyperLogLog",
        "PFCOUNT caches its result in bytes 8 to 15 of the string; PFADD may overlook damage",
        "PFCOUNT computes the result each time and changes nothing. Counts and registers are the "
        "same. Sparse strings may divide runs differently; each server reads those of the other. "
        "PFADD refuses a damaged sparse string",
        "A read should not write to the log, and a damaged value should not be changed.",
    ),
    KnownDifference(
        "negative-zero",
        "ZSCORE, ZRANGE, ZUNION and other commands that show the score -0",
        "0 in small sorted sets, -0 in large ones and in results of ZUNION and ZINTER",
        "0",
        "The representation of a value should not change what it contains.",
    ),
    KnownDifference(
        "members-with-different-scores",
        "ZRANGEBYLEX, ZREVRANGEBYLEX, ZRANGE BYLEX, ZREMRANGEBYLEX, ZLEXCOUNT of a large sorted "
        "set whose members have different scores",
        "a range that depends on the random levels of its skip list",
        "the range that Redis would return if the sorted set were small",
        "Redis documents the result as unspecified.",
    ),
    KnownDifference(
        "sort-after-range-error",
        "SORT, SORT_RO of numbers, after any command with a number out of range, such as "
        "INCRBYFLOAT k 1e9999",
        "may return `One or more scores can't be converted into double`",
        "sorts",
        "Redis does not reset the error of the earlier conversion.",
    ),
    KnownDifference(
        "sort-collation",
        "SORT, SORT_RO with ALPHA and without STORE",
        "compares by the server's locale, and only up to the first zero byte",
        "compares all bytes, as both do with STORE",
        "Redis uses strcoll, and leaves the order of elements that it finds equal unspecified.",
    ),
    KnownDifference(
        "references",
        "OBJECT REFCOUNT after a SET in the same MULTI",
        "2, since the queued command also refers to the value until EXEC ends",
        "1, as at any other time",
        "The number describes the memory of Redis, not the value.",
    ),
    KnownDifference(
        "lowest-rank",
        "LPOS with a RANK of -9223372036854775808",
        "treats it as -1, because its negative overflows",
        "`value is out of range`, as Redis answers from 7.2 on",
        "Nothing is at that rank.",
    ),
    KnownDifference(
        "blocked-on-several-keys",
        "BLPOP, BRPOP, BLMPOP, BZPOPMIN, BZPOPMAX, BZMPOP that wait for several keys",
        "take from the key that got elements first",
        "look at the keys in their order again, as Redis does from 7.2 on: if several got "
        "elements in one transaction, the first in the command counts, and a key that has become "
        "a string is a WRONGTYPE error",
        "The command runs again. So queues keep their priorities.",
    ),
    KnownDifference(
        "field-expiry",
        "HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT, HTTL, HPTTL, HEXPIRETIME, HPEXPIRETIME, "
        "HPERSIST, HGETEX, HSETEX, HGETDEL, HSCAN NOVALUES, INFO",
        "unknown before 7.4 or 8.0. There, an expired field still counts for HLEN, EXISTS and "
        "others until it is removed, and a small hash is ordered by expiry",
        "available. No command sees an expired field, and fields keep their order. INFO counts a "
        "hash with expiring fields under `expires`, and has no `subexpiry`",
        "Replies do not depend on when the fields are removed. Storage has one count for all keys "
        "that the expiry cycle must visit.",
    ),
    KnownDifference(
        "stream-reads",
        "XREAD, XREADGROUP",
        "answer a blocked client with one stream, and at most 1000 entries without COUNT",
        "run again, and answer with all streams that have new entries, as Redis does from 7.2 on. "
        "So XGROUP SETID can wake a consumer, and a key that has got another type is an error. "
        "If XREADGROUP repeats a key, it reads new and pending entries once each",
        "The commands have one implementation, which never delivers an entry twice.",
    ),
    KnownDifference(
        "stream-trimming",
        "XADD, XTRIM with `~`",
        "removes only whole nodes of up to 100 entries",
        "trims exactly, but at most LIMIT entries (default 10,000)",
        "Each entry is a record, so exact trimming costs no more.",
    ),
    KnownDifference(
        "stream-trimming-modes",
        "XADD, XTRIM with KEEPREF, DELREF or ACKED",
        "unknown in 7.0",
        "as in Redis 8.8, but MAXLEN with ACKED always continues after pending entries. Redis "
        "may stop at the end of a node",
        "A stream has no nodes in Meridian.",
    ),
    KnownDifference(
        "stream-lag",
        "`lag` and `entries-read` of XINFO, after entries were removed before a group read them",
        "7.0 can count the removed entries as lag forever",
        "`lag` is the number of undelivered entries, or null. The next delivery corrects "
        "`entries-read`. ENTRIESREAD does not count for a group before the first entry. A wrong "
        "counter from ENTRIESREAD, or from data of Redis, can still give a wrong `lag`",
        "A false lag misleads monitoring. Redis 8 has corrected it too.",
    ),
    KnownDifference(
        "stream-tree",
        "XINFO STREAM",
        "`radix-tree-keys` and `radix-tree-nodes` describe its tree; counters overflow",
        "both are 0; counters stop at 2^63 - 1",
        "Meridian has no radix tree, and a negative count would be wrong.",
    ),
    KnownDifference(
        "stream-watch",
        "WATCH of a stream",
        "ignores changes of consumer groups, and XSETID",
        "counts them as changes of the key, also deliveries and XACK",
        "Groups are stored with their stream, and change its version.",
    ),
    KnownDifference(
        "bitfield-watch",
        "WATCH of a string that BITFIELD extends although all its changes overflow",
        "ignores the new length",
        "counts it as a change of the key",
        "The value has changed.",
    ),
    KnownDifference(
        "bitfield-unchanged",
        "BITFIELD that changes bits and then changes them back",
        "counts it as a write for WATCH and notifications",
        "may not count it",
        "The value has not changed.",
    ),
    KnownDifference(
        "stream-entry-size",
        "XADD",
        "an entry may have 1 GB",
        "all fields and values of an entry count together towards value-size-max-bytes",
        "An entry is one record.",
    ),
    KnownDifference(
        "pushes-in-transactions",
        "PUBLISH in a transaction, to a channel that the client itself has subscribed to",
        "the message is in the middle of EXEC's reply",
        "the message comes before EXEC's reply",
        "A push inside of an array confuses clients. From 7.2 on, Redis sends it after the reply.",
    ),
    KnownDifference(
        "silence-in-transactions",
        "CLIENT REPLY OFF or SKIP in a transaction",
        "EXEC returns an array that lacks some of its elements",
        "EXEC has no reply, unless CLIENT REPLY ON follows in the transaction. After SKIP, both "
        "servers also omit the reply of the command after EXEC",
        "A client would take later replies for the missing elements.",
    ),
    KnownDifference(
        "access-time",
        "OBJECT IDLETIME, OBJECT FREQ, TOUCH",
        "kept for each key in memory, set by reads and writes",
        "IDLETIME counts from the last write, also with an LFU policy, where Redis refuses it. "
        "FREQ is refused, and TOUCH only counts keys",
        "Keys are on disk. To record each read, every read would have to write.",
    ),
    KnownDifference(
        "save",
        "SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE",
        "writes an RDB file",
        "writes all data into tables, but no RDB file; an error if the data directory holds an "
        "RDB or AOF file of Redis",
        "Every write is in the log already, so SAVE can return OK. The error keeps a "
        "backup script from copying an old dump.rdb instead of the data of this server.",
    ),
    KnownDifference(
        "save-scheduled",
        "BGREWRITEAOF during a BGSAVE, BGSAVE SCHEDULE during a BGREWRITEAOF",
        "runs the second command after the first",
        "answers that it is already in progress",
        "Both commands start the same flush.",
    ),
    KnownDifference(
        "eviction",
        "CONFIG SET maxmemory, maxmemory-policy",
        "limits the memory of the process; compares samples of keys",
        "limits the memory of keys and values, which takes about 100 bytes more per key; the "
        "policies lru, lfu and random are the same approximate LRU. Keys that a restart finds on "
        "disk count as unused. The use of other keys is recorded only from the first eviction "
        "on, so the first evictions are random. If a lower limit or a large write needs many at "
        "once, they include keys in use and keys just written. Where few keys have an expiry, "
        "the volatile policies evict those that expire first",
        "The log, tables and worker processes need memory, too; see docs/benchmarking.md. The "
        "hit rates are similar, and a read records no time.",
    ),
    KnownDifference(
        "out-of-memory",
        "commands at maxmemory, if too few keys may be evicted",
        "checks the limit before each command, and refuses to queue any command after MULTI",
        "notices the excess at the end of a tick, so a pipeline can write beyond the limit. Keys "
        "beyond it may be only on disk, where used_memory does not count them. After MULTI, it "
        "refuses only the commands that need memory. EXEC is also refused if it would run a "
        "script or function that may write and lacks the flag allow-oom",
        "A check after each write would slow down all writes. A transaction that reads or deletes "
        "keys adds no data.",
    ),
    KnownDifference(
        "dump-payloads",
        "DUMP, RESTORE",
        "DUMP writes compact, compressed encodings; IDLETIME and FREQ influence eviction",
        "DUMP writes plain encodings, which Redis reads. RESTORE always checks the whole payload "
        "and limits its decompressed size. IDLETIME and FREQ have no effect. It also reads the "
        "payloads of Redis up to 8.8 and of Valkey 9",
        "Meridian has other data structures, and records neither time nor number of reads.",
    ),
    KnownDifference(
        "migrate",
        "MIGRATE",
        "serves no other client until the target has answered; keeps the connection for 10 s",
        "serves other clients. A key that is changed meanwhile is not deleted, and the error "
        "begins with TRYAGAIN. So does the error for a key that another call is sending. Refused "
        "in transactions and scripts. Each call connects again; in a cluster the leader of the "
        "keys does that",
        "A slow target should not stop the server, and no write may be lost.",
    ),
    KnownDifference(
        "overtaken-restore",
        "RESTORE of more than 1200 bytes",
        "serves no other client until the key is restored",
        "serves other clients. If a later RESTORE of the key finishes first, the error begins "
        "with TRYAGAIN",
        "A request that has timed out must not replace the value of its retry.",
    ),
    KnownDifference(
        "functions",
        "FUNCTION LOAD, FUNCTION RESTORE, FCALL",
        "libraries have any size, and keep their local variables until they are replaced",
        "all libraries together have at most 1 MB of code. Their local variables are reset when "
        "a function is killed or exceeds the limits of scripts. The names of two functions in a "
        "library must differ by more than case",
        "The libraries are stored as one record, or in the cluster map. See docs/functions.md.",
    ),
    KnownDifference(
        "functions in a cluster",
        "FUNCTION LOAD, DELETE, FLUSH, RESTORE on a node of a cluster",
        "change the libraries of one node and its replicas",
        "change those of all nodes, and fail inside MULTI. It is no error to load or restore the "
        "same code again, or to delete a missing library",
        "Any node may become the leader of a key. Cluster clients send each change to all nodes.",
    ),
    KnownDifference(
        "script-limits",
        "EVAL, EVALSHA, SCRIPT DEBUG",
        "scripts may take all memory of the machine, and are kept until SCRIPT FLUSH",
        "a script may use 256 MB, and have 1 GB of code; of the scripts that only EVAL has "
        "cached, 500 recently used ones are kept, as in Redis 7.4; there is no debugger",
        "One script should not end the server, and clients that build scripts from data should "
        "not fill its memory.",
    ),
    KnownDifference(
        "transaction-size",
        "EVAL, FCALL, MULTI, EXEC",
        "write any amount of data",
        "write at most transaction-size-max-bytes: 64 MB, or 1 GB when started from a "
        "redis.conf. Beyond it they are undone, and the other commands of their tick fail too",
        "All their writes are one record of the log, which must fit into memory.",
    ),
    KnownDifference(
        "script-tables",
        "`_G`, the libraries and the reply OK in a script",
        "`next` lists them; only the reply can be changed",
        "`next` finds nothing, but `pairs` works; none can be changed",
        "Lua 5.1 has no read-only tables, so these are empty proxies that all scripts share.",
    ),
    KnownDifference(
        "script-libraries",
        "cjson, cmsgpack, struct and math.random in a script",
        "numbers that overflow an integer of C wrap around or become its minimum; cjson.encode "
        "can drop keys of 2^31 or more if the table also has small indexes; with `!`, "
        "struct pads an integer of 3, 5, 6 or 7 bytes irregularly; cjson.decode accepts `0x1p4`",
        "math.random keeps limits beyond 32 bits; cjson.encode gives an object if any key is 2^31 "
        "or more; struct gives other values beyond 64 bits, and pads to a multiple of the size; "
        "`0x1p4` is refused. An error that `pcall` catches may lack its line. A table with keys "
        "of 32 bytes or more can be encoded in another order",
        "The libraries are written in Lua. Most of these results of Redis are undefined in C.",
    ),
    KnownDifference(
        "script-special-values",
        "a negative zero or `0/0` as an argument of redis.call; `error('not enough memory', 0)`",
        "passes `-0`, and on x86 `-nan`; `pcall` catches the error",
        "passes `0` and `nan`; the error ends the script",
        "Python receives whole numbers as integers, and prints NaN without a sign. Lua 5.1 "
        "reports a lack of memory with the same string.",
    ),
    KnownDifference(
        "script-busy",
        "a client whose command ran just before a script that exceeds busy-reply-threshold",
        "gets its reply while the script runs, and then BUSY",
        "may get no reply until the script ends, and its next commands wait too. Send SCRIPT KILL "
        "on a new connection",
        "The commands of a tick are logged together when it ends. A reply must not acknowledge or "
        "show a write that is not in the log.",
    ),
    KnownDifference(
        "script-patterns",
        "string.find, match, gmatch and gsub in a script",
        "accept any pattern",
        "refuse a pattern with more than 10,000 of the characters `?*+-`",
        "Lua 5.1 matches repetitions recursively, so a huge pattern would overflow the stack.",
    ),
    KnownDifference(
        "script-similar-strings",
        "a script with thousands of long strings of one length that differ in only a few bytes",
        "takes linear time",
        "can take quadratic time, such as seconds for LRANGE of 10,000 elements of 600 bytes. "
        "SCRIPT KILL cannot interrupt the conversion of one reply",
        "Lua 5.1 hashes at most 32 bytes of a string. Redis has patched its own copy of Lua.",
    ),
    KnownDifference(
        "script-varargs",
        "a Lua function that uses `...` and has three or more other parameters",
        "runs it as it is written",
        "runs its body in an inner function: parameters count towards the limit of 60 upvalues, "
        "`...` holds fewer than 8,000 values, and `error(message, 2)` names no line",
        "Lua 5.1 writes beyond its stack if a call leaves out such parameters. Redis has patched "
        "its own copy of Lua.",
    ),
    KnownDifference(
        "script-zero-bytes",
        "a zero byte in Lua code, outside of strings and comments",
        "can read it as a dot, or as part of a number",
        "refuses it, except as the last byte",
        "It could hide `...` from the check for such functions.",
    ),
    KnownDifference(
        "repeated-elements",
        "SRANDMEMBER, HRANDFIELD, ZRANDMEMBER with a negative count; SORT with GET",
        "return a reply of any size",
        "return an error if the reply exceeds proto-max-bulk-len",
        "A short request for a small collection should not take all memory.",
    ),
    KnownDifference(
        "reply-above-output-limit",
        "MGET, HMGET, HGETEX, HGETDEL, XREAD, XCLAIM, XPENDING, XINFO STREAM FULL, COMMAND INFO, "
        "COMMAND DOCS, EXEC, JSON commands and the commands of the row above, "
        "with a reply above the hard limit of `client-output-buffer-limit normal`",
        "execute the command and close the connection",
        "can return an error instead, and then change nothing; EXEC executes all its commands, "
        "and replaces long replies beyond the limit by errors. If its reply is still too long, "
        "the connection is closed",
        "The reply is not built, and in a cluster another node may have the connection.",
    ),
    KnownDifference(
        "sort-store-size",
        "SORT with GET and STORE",
        "stores a list of any size",
        "returns an error and stores nothing if the list exceeds transaction-size-max-bytes, "
        "except on a replica",
        "Patterns can repeat a long value, and the list is written in one batch.",
    ),
    KnownDifference(
        "script-arguments",
        "redis.call and redis.pcall in a script",
        "pass at most 7999 arguments",
        "pass at most 7997 arguments; an error says so",
        "Lua limits the arguments of functions in C, and the library between Lua and Python needs "
        "some of them.",
    ),
    KnownDifference(
        "script-tail-calls",
        "return redis.call(...) in a script",
        "an error of the command names this line",
        "names the calling line or none in code from loadstring, in a script above 256 KB or one "
        "that uses `redis` as a value, and for an alias other than a `local f = redis.call` "
        "that is only ever called",
        "redis.call is a Lua function that checks the size of its arguments, and Lua drops the "
        "line of a tail call to such a function.",
    ),
    KnownDifference(
        "script-effects",
        "redis.set_repl, TIME in a script",
        "chooses which writes are replicated; TIME goes on",
        "logs all writes of a script; TIME is the same during the whole script",
        "A write that is not logged would be lost at the next start. The clock is not read during "
        "a command.",
    ),
    KnownDifference(
        "expiry-during-exec",
        "a blocked pop, after a transaction that pushes to its key and outlasts the key's expiry",
        "stays blocked",
        "gets the element",
        "Blocked clients are served right after the transaction, with its time.",
    ),
    KnownDifference(
        "store-over-another-type",
        "a blocked pop, after a command such as ZUNIONSTORE or SORT with STORE has replaced a "
        "value of another type at its key",
        "stays blocked, even if more elements are added; also in Redis 8.8",
        "gets the element",
        "A client should not wait while its key has elements. Redis does wake it after RENAME "
        "or COPY.",
    ),
    KnownDifference(
        "script-pattern-errors",
        "errors of string.find, match, gmatch and gsub in a script",
        "name the line",
        "name no line if they are caught, or if the result is returned directly. In `s:find(p)`, "
        "`s` counts as argument #1",
        "Functions in Lua wrap them to check the pattern.",
    ),
    KnownDifference(
        "script-lines",
        "EVAL of a script with `return cjson.decode(...)` or another function of a library",
        "an error names the line",
        "an error does not name the line if the result of the function is returned directly",
        "The libraries are written in Lua, where a tail call loses the line of the caller.",
    ),
    KnownDifference(
        "script-memory",
        "used_memory_lua in INFO",
        "about 30 KB without scripts",
        "some hundred KB from the first script on",
        "The sandbox and the libraries are written in Lua.",
    ),
    KnownDifference(
        "script-load-error",
        "load in a script, with a reader that fails",
        "returns nil and an error table",
        "returns nil and the error as it was raised",
        "Plain Lua does so, too. In Redis, the script's error handler changes the error.",
    ),
    KnownDifference(
        "script-collector",
        "collectgarbage with stop, restart, setpause or setstepmul in a script",
        "changes the garbage collector",
        "an error",
        "The change would stay in force for all later scripts.",
    ),
    KnownDifference(
        "replication-protocol",
        "FAILOVER, SYNC and PSYNC on a replica",
        "supports them",
        "returns an error. A linked replica still sends a file to `redis-cli --rdb`",
        "A replica does not pass the stream of its primary on.",
    ),
    KnownDifference(
        "replica-errors",
        "a replica that cannot apply a command, that is loading, or that has no copy yet",
        "skips the command, refuses REPLICAOF while it loads, and always shows its priority",
        "closes the link and asks for a snapshot, accepts REPLICAOF while it loads, and shows "
        "the priority 0",
        "Sentinel must not promote a replica that lacks data. A load keeps the old data.",
    ),
    KnownDifference(
        "ping-without-log",
        "PING while the log cannot be written",
        "returns MISCONF",
        "returns MISCONF only on a primary to which a replica is connected",
        "Sentinel needs the error for a failover. Otherwise it would only fail the health checks "
        "of clients that can still read.",
    ),
    KnownDifference(
        "replica-details",
        "on a replica: CLIENT LIST, a script without flags, a key that a client has written",
        "lists the primary, refuses the script with MASTERDOWN at once, and deletes the key when "
        "it expires",
        "does not list the primary, refuses the commands that the script calls, and only hides "
        "the expired key",
        "The link is not a client. Servers that are no replicas have no extra work for these.",
    ),
    KnownDifference(
        "replica-stream",
        "SYNC, PSYNC",
        "passes most commands on as they are, and has a backlog of 1 MB by default",
        "sends many writes as their results, such as HSET for HINCRBY, and has a backlog of "
        "16 MB. A cluster node sends only the snapshot",
        "A result is the same on every replica, and a snapshot may be larger than memory. Each "
        "partition of a cluster has its own log.",
    ),
    KnownDifference(
        "wait-for-redis-replicas",
        "WAITAOF",
        "from 7.2 on, counts the replicas that have sent PSYNC",
        "counts only nodes of the cluster",
        "Such replicas do not tell Meridian what they have fsynced.",
    ),
    KnownDifference(
        "debug-internals",
        "subcommands and options that DEBUG HELP does not list; DEBUG OBJECT of an expired "
        "collection",
        "change or show its data structures",
        "an error",
        "Meridian has other data structures, and does not answer OK to a command without effect.",
    ),
    KnownDifference(
        "debug-in-scripts",
        "DEBUG SET-DISABLE-DENY-SCRIPTS 1",
        "scripts may call every command",
        "scripts may also call DEBUG; other commands stay refused",
        "Commands such as EVAL, SCRIPT FLUSH and WATCH cannot run inside a script.",
    ),
    KnownDifference(
        "data-directory",
        "CONFIG SET dir",
        "changes where dumps are written",
        "`can't set immutable config`",
        "The log and the tables are open in that directory. All other parameters that both "
        "servers have, and that Redis changes at run time, can be changed, except for those in "
        "the next row.",
    ),
    KnownDifference(
        "refused-settings",
        "CONFIG SET appendonly no, and of parameters that CONFIG GET does not list, such as "
        "dbfilename, activedefrag, latency-tracking and maxmemory-clients",
        "changes them",
        "returns an error with the reason. In a redis.conf they are ignored with a warning",
        "OK would say that the setting is in force. Every write is logged.",
    ),
    KnownDifference(
        "output-limit",
        "client-output-buffer-limit",
        "counts a reply before it is sent, so one reply above the hard limit closes the "
        "connection",
        "counts only what the socket has not accepted, so such a reply may still arrive",
        "The limit protects the memory of the server, and the buffer of a socket is not in it.",
    ),
    KnownDifference(
        "shutdown-abort",
        "SHUTDOWN ABORT",
        "cancels a shutdown that waits for replicas",
        "cancels nothing, and returns an error",
        "A shutdown begins at once.",
    ),
    KnownDifference(
        "queued-script-on-replica",
        "EXEC on a read-only replica or below min-replicas-to-write, with a `#!lua` script that "
        "lacks the flag no-writes",
        "discards the transaction",
        "runs the other commands, and returns READONLY or NOREPLICAS for the script",
        "Scripts are checked when they run. Nothing is written in either case.",
    ),
    KnownDifference(
        "cluster-local-answers",
        "DEBUG OBJECT, and PUBLISH in a transaction, if another node leads the key",
        "does not forward requests",
        "DEBUG OBJECT answers `no such key`. PUBLISH reaches all subscribers, but counts those of "
        "the leader",
        "DEBUG describes the client's node. The whole transaction runs on the leader.",
    ),
    KnownDifference(
        "cluster-unblock",
        "CLIENT UNBLOCK of a client that waits for a key on another node",
        "returns 1 only if the client gets a null or an error",
        "returns 1 when it sends the cancellation. The client gets an element if the leader has "
        "popped one meanwhile",
        "The element would otherwise be lost.",
    ),
    KnownDifference(
        "cluster-flush",
        "FLUSHALL, FLUSHDB on a node of a cluster",
        "delete the keys of the node",
        "delete the keys of all nodes; an error in a transaction if other nodes have keys. With "
        "cluster-redirects yes they delete the keys of the node",
        "A client may use one node for all keys, so it expects an empty database afterwards. "
        "Cluster clients send the command to each node, which also works.",
    ),
    KnownDifference(
        "documentation",
        "COMMAND DOCS, the notes in COMMAND INFO, CLIENT HELP and the other HELP subcommands",
        "texts of the Redis project",
        "its own texts",
        "Names, arity, flags, key positions, since and group are the same.",
    ),
    KnownDifference(
        "later-tips",
        "the tips in COMMAND INFO",
        "has other tips in 7.0 than in 7.4 for ten commands, such as MSETNX and ACL DELUSER",
        "has those of 7.4 for them",
        "Cluster clients follow the tips. Those of 7.0 tell them to split MSETNX, and to send "
        "ACL DELUSER to only one node.",
    ),
    KnownDifference(
        "configuration",
        "CONFIG GET",
        "parameters of Redis",
        "the parameters of Redis that have an effect, and its own",
        "A parameter without an effect would mislead programs that read it.",
    ),
    KnownDifference(
        "version",
        "INFO server, HELLO, LOLWUT",
        "redis_version of the server",
        "redis_version 7.4.0, and its own version in meridian_version. Commands that 7.0 has "
        "reply as in 7.0: XINFO has no `inactive` and `active-time`, scores have up to 17 digits, "
        "small lists and sets are not `listpack`, scripts have no `os.clock`, and a blocked "
        "XREADGROUP whose key is deleted gets UNBLOCKED, not NOGROUP. But SSCAN returns a small "
        "set in one call, as in 7.2",
        "Clients use field expiry and client-side caching only if the version is at least 7.4.",
    ),
    KnownDifference(
        "later-behaviour",
        "XREADGROUP without new entries, and BLPOP, WAIT or XREAD BLOCK in a script",
        "the read neither creates its consumer nor resets `idle`, and scripts cannot call these "
        "commands. Redis 7.2 has changed both",
        "as in 7.0, although it reports version 7.4.0. So a consumer that polls an empty stream "
        "can have a large `idle`",
        "Commands that 7.0 has are tested against 7.0.",
    ),
    KnownDifference(
        "pause",
        "CLIENT PAUSE",
        "ALL delays every command; WRITE also delays PFCOUNT",
        "never delays PING, AUTH, HELLO, QUIT, RESET and CLIENT. WRITE does not delay PFCOUNT",
        "Health checks pass, and CLIENT UNPAUSE can end any pause. PFCOUNT does not write.",
    ),
    KnownDifference(
        "client-setinfo",
        "CLIENT SETINFO, CLIENT INFO, CLIENT LIST",
        "unknown before 7.2",
        "accepted, and shown in the fields lib-name and lib-ver",
        "Current client libraries send it with each connection.",
    ),
    KnownDifference(
        "newer-commands",
        "WAITAOF, CLIENT KILL MAXAGE, ZRANK and ZREVRANK WITHSCORE, the id + in XREAD and "
        "XREADGROUP, XDELEX, XACKDEL, BITOP DIFF, DIFF1, ANDOR and ONE, AGGREGATE COUNT, "
        "SET IFEQ, IFNE, IFDEQ and IFDNE, DELEX, DIGEST, MSETEX, DELIFEQ",
        "unknown in 7.0",
        "as in Redis 8.8, and DELIFEQ as in Valkey 9.1. A blocked XREAD with + gets all entries "
        "that wake it. SET refuses NX or XX beside a comparison in any order. WAITAOF returns 0 "
        "and 0 in a transaction, or if it asks for no copy",
        "Locks and queues need fewer scripts with them. WAITAOF counts only copies that it has "
        "seen fsynced.",
    ),
    KnownDifference(
        "no-touch",
        "CLIENT NO-TOUCH",
        "since 7.2, the client's commands change neither idle times nor the order of eviction",
        "applies to reads. Writes, scripts, transactions, requests that are forwarded to another "
        "node, and reads that must load a large collection may still delay an eviction",
        "The order of eviction is that of the leader's cache, which must keep changed keys.",
    ),
    KnownDifference(
        "tls-ports",
        "MOVED, CLUSTER SLOTS, SHARDS, NODES, ROLE, INFO replication",
        "tls-cluster decides which ports TLS clients get",
        "TLS clients get TLS ports, and 0 for a node without one. A request for such a node is "
        "forwarded instead of redirected",
        "A client can only use a port of its own kind.",
    ),
    KnownDifference(
        "tracking",
        "CLIENT TRACKING",
        "no invalidation for SWAPDB, for undeclared keys that a script reads, or after a client's "
        "own write with NOLOOP",
        "invalidates these too, and all keys when a cluster node may have missed a change",
        "A client would keep an outdated value.",
    ),
    KnownDifference(
        "tracking-order",
        "CLIENT TRACKING",
        "an invalidation follows the command that caused it; any number of prefixes",
        "invalidations follow all replies of the tick; 256 prefixes for each client",
        "They are sent only when the change is committed. Each prefix is compared with all.",
    ),
    KnownDifference(
        "limits",
        "every command that writes",
        "keys and values up to 512 MB",
        "keys up to 512 bytes and values up to 1 MB, both configurable; Redis' own limits when "
        "started from a redis.conf",
        "Nodes store and send whole records, so very long ones would delay all clients.",
    ),
    KnownDifference(
        "large-strings",
        "APPEND, SETRANGE, SETBIT, BITFIELD, SET with values from about 1 MB on",
        "changes the value in place; SET of 1 MB takes 2 ms of CPU with appendonly",
        "the first change after SET writes the whole value to the log while other clients wait, "
        "later ones only their pages of 4 KB. SET of 1 MB takes 4 ms, and a worker writes the "
        "value once more into a table",
        "A record of the log contains a whole value or page, so that recovery needs no older "
        "records.",
    ),
    KnownDifference(
        "large-collections",
        "a command that needs all elements of a collection above 1 KB that is not cached",
        "has all values in memory",
        "loads the whole collection, some seconds for a million elements. Other clients are "
        "served meanwhile, unless a script needs a key that it has not declared or that exceeds "
        "a quarter of the cache. Fields of hashes and members of sets have another order "
        "afterwards. A collection that stays on disk never has a compact encoding",
        "Each element is a record on disk; see [large collections](large-collections.md).",
    ),
    KnownDifference(
        "renamed-collections",
        "RENAME, RENAMENX, MOVE of a collection",
        "takes constant time",
        "writes all elements again, like COPY. Commands that change the collection wait; in a "
        "transaction or script, all clients wait",
        "The name of the key is part of the storage key of each element.",
    ),
    KnownDifference(
        "order-of-new",
        "the keyspace event `new` of RENAME, RENAMENX and MOVE",
        "comes before `rename_from` or `move_from`",
        "comes after it, and before `rename_to` or `move_to`",
        "Events are published key by key. The events of each key have the same order.",
    ),
    KnownDifference(
        "cluster-forwarding",
        "every command with keys, on a node of a cluster",
        "answers MOVED for keys of other nodes",
        "forwards the request to the other node, also transactions, WATCH and blocking "
        "commands; with "
        "cluster-redirects yes it answers MOVED. If the other node does not answer a write, the "
        "error begins with UNKNOWN; a blocked client is disconnected instead",
        "Any client can use any node. Cluster clients connect to the right node by CLUSTER SLOTS.",
    ),
    KnownDifference(
        "cluster-readonly",
        "READONLY with cluster-redirects yes",
        "a replica serves all reads",
        "a follower answers MOVED to transactions, WATCH, scripts, XREAD BLOCK, and reads that "
        "need long work, such as loading a large collection",
        "Only the leader runs these. Cluster clients follow the redirection.",
    ),
    KnownDifference(
        "cluster-blocked",
        "a blocked client whose slot moves, with cluster-redirects yes",
        "answers MOVED",
        "forwards the command to the new leader, and the client keeps waiting",
        "The client gets its element without an error.",
    ),
    KnownDifference(
        "cluster-several-slots",
        "MGET, JSON.MGET, MSET, DEL, UNLINK, EXISTS, TOUCH with keys of several slots; KEYS, "
        "SCAN, RANDOMKEY",
        "CROSSSLOT; the last three cover one node",
        "cover the whole cluster and are atomic per slot only. With cluster-redirects yes, they "
        "behave as in Redis",
        "Clients without cluster support can use them.",
    ),
    KnownDifference(
        "cluster-scripts",
        "SCRIPT LOAD, SCRIPT FLUSH and undeclared keys on a node of a cluster",
        "change the cache of one node; a script may use any key of its node",
        "also sent to the connected nodes, without waiting for them; undeclared keys must have "
        "the slot of the declared ones",
        "Clients may use any node. Other slots may move to other nodes at any time.",
    ),
    KnownDifference(
        "cluster-pubsub",
        "SSUBSCRIBE, SPUBLISH on a node of a cluster",
        "answer MOVED if another node has the slot of the channel, and CROSSSLOT for channels of "
        "several slots. A subscription ends when its slot moves",
        "work on any node and for any slots, and reach the subscribers of all nodes. A "
        "subscription continues, except for [ioredis](cluster.md#clients)",
        "Any client can use any node.",
    ),
    KnownDifference(
        "replaced keys",
        "notifications of RENAME; expired_keys of INFO",
        "sends expired and new for the destination before rename_from. Counts an expired key that "
        "a write replaces",
        "sends rename_from first. Does not count an expired key that a write such as SET replaces",
        "The events of each key keep their order, and SET does not read the old value.",
    ),
    KnownDifference(
        "repeated lookups",
        "keymiss notifications; keyspace_hits and keyspace_misses of INFO",
        "reports each lookup of a command once",
        "reports the lookups again if the command must wait for work on a large collection",
        "Such a command starts again when its data is ready. Events of changes are sent once.",
    ),
    KnownDifference(
        "order of misses",
        "keymiss notifications",
        "sends keymiss after expired, twice for XREAD, and for XAUTOCLAIM with invalid arguments",
        "sends keymiss before expired, once for XREAD, and not for such an XAUTOCLAIM",
        "An expired key is deleted when its command ends, and a miss is reported at the lookup.",
    ),
    KnownDifference(
        "cluster-publish-limit",
        "PUBLISH, SPUBLISH and keyspace notifications on a node of a cluster",
        "queue any amount of messages for other nodes",
        "a message has at most 8 MB. While half of peer-queue-max (32 MB) waits for the end of a "
        "script or for a commit, the commands return an error and notifications are dropped",
        "A loop in a script should not take all memory.",
    ),
    KnownDifference(
        "cluster-changes",
        "CLUSTER ADDSLOTS, DELSLOTS, FLUSHSLOTS, SETSLOT, FORGET, REPLICATE, RESET, BUMPEPOCH",
        "change the node's own view at once; gossip spreads it",
        "reply when the metadata log has committed the change, and are refused inside MULTI. "
        "SETSLOT NODE moves the keys too, and GETKEYSINSLOT is empty for a migrating slot. "
        "DELSLOTS and FLUSHSLOTS are refused in a formed cluster",
        "All nodes have the same cluster map, and OK means that the change is durable.",
    ),
    KnownDifference(
        "cluster-failover",
        "CLUSTER FAILOVER",
        "makes a replica the master",
        "returns an error",
        "Each partition elects its leader.",
    ),
    KnownDifference(
        "cluster-role",
        "ROLE, INFO replication and SYNC on a node that CLUSTER NODES shows as `slave`",
        "report a replica of one master; SYNC sends the keys of that master",
        "report a master; SYNC is refused unless it asks only for functions",
        "The node has copies of partitions with different leaders, and a snapshot has only the "
        "slots that a node leads.",
    ),
    KnownDifference(
        "cluster-replica-list",
        "the replicas in ROLE and INFO replication on a node of a cluster",
        "the connected replicas of this master",
        "the other connected voters of one of the node's partitions: the one that has the fewest. "
        "A node that votes in no partition lists none",
        "Each partition has its own replicas. Redisson passes `connected_slaves` to WAIT after "
        "each change of a lock, so each partition of the node must have that many.",
    ),
    KnownDifference(
        "cluster-nodes",
        "CLUSTER NODES, SLOTS, SHARDS, INFO, MYID, MYSHARDID, LINKS",
        "ids of 40 random digits; an empty address until another node reports it; MYSHARDID since "
        "7.2",
        "ids of 32 digits and eight zeros; the announced address; `fail?` and `fail` by its own "
        "failure detector; MYSHARDID; CLUSTER INFO ends with the epoch of the map, and its other "
        "epochs change with each election; masters also have copies of each other's slots, which "
        "are not listed (see [clusters](cluster.md))",
        "Ids are UUIDs. Failures are detected by gossip and heartbeats, not by votes.",
    ),
    KnownDifference(
        "json",
        "JSON.*, ACL CAT",
        "has these commands and the category json only with the module RedisJSON",
        "has them built in, with a few [differences](json.md#differences-from-redisjson)",
        "Clients send the commands, or look them up with COMMAND INFO.",
    ),
    KnownDifference(
        "modules",
        "MODULE, INFO modules",
        "loads modules and lists them, also in HELLO",
        "loads none. MODULE LIST and INFO name the built-in search and ReJSON, with the versions "
        "of Redis Stack 7.4. HELLO names none",
        "Libraries look for these two before they use them.",
    ),
    KnownDifference(
        "search",
        "FT.*, ACL CAT",
        "has these commands and the category search only with the module RediSearch",
        "has the main ones built in, with [differences](search.md#differences-from-redisearch)",
        "Libraries for models, agents and vectors need them.",
    ),
    KnownDifference(
        "own-commands",
        "CONSISTENCY, MERIDIAN",
        "unknown",
        "CONSISTENCY gets and sets the consistency level of a connection, or of one request. "
        "MERIDIAN shows and changes the cluster, with JSON replies for tools",
        "Redis has nothing equivalent.",
    ),
    KnownDifference(
        "acl-rules",
        "ACL GETUSER, LIST, SAVE, SETUSER",
        "describes the allowed commands by categories that it computes; accepts an empty user "
        "name, `%~pattern`, unbalanced quotes in a selector and a first argument with spaces",
        "describes them by the rules that were given, as Redis 7.2 does; shows `%RW~*` as such; "
        "refuses those names and rules, and more than 10,000 users",
        "A saved rule such as `-@dangerous` must also cover the commands of a later version. Each "
        "user must be the same after it was saved and loaded.",
    ),
    KnownDifference(
        "acl-checks",
        "commands of restricted users",
        "serves a blocked command that is no longer allowed; checks only the first STORE key of "
        "GEORADIUS, but writes the last; logs whole keys",
        "ends the blocked command with NOPERM; checks every STORE key; logs 1024 bytes of a "
        "key. An invalid call may get NOPERM instead of its own error, or the other way round",
        "A permission that is missing must not be usable in any way.",
    ),
    KnownDifference(
        "password-removed",
        "a client that has not logged in, after the password of default was removed or that user "
        "was turned on",
        "serves it",
        "answers NOAUTH until it logs in, sends RESET or reconnects",
        "Protected mode checks only new connections, so a client on another machine would get "
        "access without a password.",
    ),
    KnownDifference(
        "acl-files",
        "aclfile, user, requirepass",
        "ignores requirepass if there is an aclfile; refuses two equal `user` lines",
        "uses requirepass if the file has no user default; counts equal lines once; refuses a "
        "CONFIG REWRITE whose new requirepass the file would replace, and ACL LOAD or SAVE of a "
        "default with nopass while requirepass is set",
        "A password in the configuration must not be dropped silently. CONFIG REWRITE copies "
        "users from the command line to the file.",
    ),
    KnownDifference(
        "acl-log",
        "ACL LOG",
        "has `entry-id`, `timestamp-created` and `timestamp-last-updated` from 7.2 on",
        "has these fields",
        "Jedis cannot read an entry without them.",
    ),
    KnownDifference(
        "acl-cluster",
        "EXEC after permissions were withdrawn, and ACL LOG, in a cluster",
        "runs the commands that are still allowed; logs on the client's node",
        "discards the transaction with EXECABORT if its keys are on another node; logs the denied "
        "calls of a script on the node that ran it",
        "Redis does not forward requests.",
    ),
)

_BY_NAME = {difference.name: difference for difference in KNOWN_DIFFERENCES}


def reason_for(name: str) -> str:
    """Return the reason recorded under a name.

    Raises:
        KeyError: a test named a difference that is not in the table.
    """
    return _BY_NAME[name].reason
