"""Random commands that do not load a collection, and a server that always loads it."""

from random import Random
from typing import Any

from tests.harness.collection_model import parsed
from tests.harness.simulated_server import SimulatedServer

#: Each is valid on the collections of `filling`. `@` is the tag of the keys, `E` a name, `N` a
#: number, `I` an index near an end, `X` the id of an entry, and `L` a length.
COMMANDS = (
    "HGET @h E", "HMGET @h E E", "HSET @h E N", "HSET @h E N E N", "HMSET @h E N", "HLEN @h",
    "HSETNX @h E N", "HDEL @h E E", "HINCRBY @h E N", "HINCRBYFLOAT @h E N", "HEXISTS @h E",
    "HSTRLEN @h E", "HSCAN @h 0 COUNT 1000 MATCH E",
    "SADD @s E E", "SREM @s E", "SISMEMBER @s E", "SMISMEMBER @s E E", "SCARD @s",
    "SMOVE @s @t E", "SMOVE @t @s E", "SSCAN @s 0 COUNT 1000 MATCH E",
    "ZADD @z N E", "ZADD @z GT CH N E N E", "ZINCRBY @z N E", "ZREM @z E", "ZSCORE @z E",
    "ZMSCORE @z E E", "ZCARD @z", "ZSCAN @z 0 COUNT 1000 MATCH E",
    "LPUSH @l E", "RPUSH @l E", "LPUSHX @l E E E E E E E", "RPUSHX @l E E E E E E E", "LPOP @l",
    "RPOP @l", "LPOP @l N", "RPOP @l N", "LMPOP 1 @l LEFT COUNT 2", "BLPOP @l 0.001",
    "BRPOP @m 0.001", "BLMPOP 0.001 1 @l RIGHT", "LMOVE @l @m RIGHT RIGHT", "RPOPLPUSH @m @l",
    "LMOVE @l @l LEFT RIGHT", "BLMOVE @m @l LEFT LEFT 0.001", "BRPOPLPUSH @l @l 0.001", "LLEN @l",
    "LINDEX @l I", "LRANGE @l 0 N", "LRANGE @l -12 -2", "LTRIM @l N -2", "LTRIM @l 1 -10",
    "XADD @x 9-* f E", "XADD @x MAXLEN L 9-* f E", "XADD @x MINID 0-N 9-* f E", "XLEN @x",
    "XRANGE @x X + COUNT 3", "XREVRANGE @x X - COUNT 5", "XREVRANGE @x + X COUNT 2", "XDEL @x X X",
    "XREAD COUNT 2 STREAMS @x X", "XREAD STREAMS @x +", "XTRIM @x MAXLEN L", "XTRIM @x MINID 1-N",
    "XREADGROUP GROUP g c COUNT 2 STREAMS @x >", "XREADGROUP GROUP g c COUNT 2 STREAMS @x 0",
    "XACK @x g X X", "XAUTOCLAIM @x g d 0 X COUNT 2", "XACKDEL @x g IDS 1 X", "XINFO STREAM @x",
    "XINFO GROUPS @x", "XPENDING @x g",
    "TYPE @h", "EXISTS @l", "EXPIRE @s 100000", "PERSIST @s", "OBJECT ENCODING @z",
    "MEMORY USAGE @h",
)  # fmt: skip
#: They load a collection. The first three leave uneven gaps between the positions of a list.
LOADING = ("LREM @l 2 E", "LINSERT @l AFTER E E", "LINSERT @l BEFORE E E", "COPY @l @m REPLACE")
READING = (
    "DEBUG DIGEST-VALUE @h @s @t @z @l @m @x", "XPENDING @x g", "XINFO GROUPS @x",
)  # fmt: skip
_NAMES = [*[f"e{number}" for number in range(78)], "long" * 70, "LONG" * 70]


def filling(tag: str = "") -> list[str]:
    """Returns commands that create collections of 60 elements."""
    names = _NAMES[20:]
    pairs = " ".join(f"{name} {number}" for number, name in enumerate(names))
    scored = " ".join(f"{number} {name}" for number, name in enumerate(names))
    commands = [f"HSET @h {pairs}", f"ZADD @z {scored}", "XGROUP CREATE @x g 0 MKSTREAM"]
    commands += [
        f"{one} {' '.join(names)}" for one in ("SADD @s", "SADD @t", "RPUSH @l", "RPUSH @m")
    ]
    commands += [f"XADD @x {number // 15}-{number % 15 + 1} f v" for number in range(60)]
    return [one.replace("@", tag) for one in commands]


def spelled(rng: Random, template: str, tag: str = "") -> str:
    """Replaces the placeholders of a command."""
    choices = {
        "E": lambda: rng.choice(_NAMES),
        "N": lambda: rng.randrange(12),
        "I": lambda: rng.randrange(-9, 9),
        "L": lambda: rng.randrange(45, 70),
        "X": lambda: f"{rng.choice([0, 1, 2, 3, 9, 9])}-{rng.randrange(16)}",
        "0-N": lambda: f"0-{rng.randrange(16)}",
        "1-N": lambda: f"1-{rng.randrange(16)}",
    }
    words = [choices[word]() if word in choices else word for word in template.split()]
    return " ".join(map(str, words)).replace("@", tag)


def random_commands(rng: Random, tag: str = "") -> list[str]:
    """Returns a pipeline for one type. It has no command that could block."""
    letter = rng.choice("HSZLLLXXX")
    templates = [one for one in COMMANDS if f"@{letter.lower()}" in one and one[0] != "B"]
    chosen = rng.choices(templates, k=rng.choice([1, 3, 12]))
    if letter == "L":
        chosen += ["LPUSH @l E E E E", "RPUSH @l E E E E"] * rng.randrange(3)
        chosen += rng.sample(LOADING, rng.random() < 0.2)
    commands = [spelled(rng, one, tag) for one in chosen]
    return ["MULTI", *commands, "EXEC"] if rng.random() < 0.2 else commands


class Reference(SimulatedServer):
    """With `maxmemory`, all collections are in memory."""

    def __init__(self, **options: Any) -> None:
        super().__init__(maxmemory_bytes=1 << 40, zset_max_listpack_entries=0, **options)
        self.open()
        self._client = self.connect()

    def replies(self, *commands: str) -> str:
        """Returns the replies as text, so that errors can be compared."""
        return repr(parsed(self.ask(self._client, *commands)))
