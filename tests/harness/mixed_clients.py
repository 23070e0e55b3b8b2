"""Clients that use all data types in a cluster, while another client runs FLUSHALL.

A request without a result may take effect at any later time, and FLUSHALL reaches each slot at
another time. So the model of a slot is the list of all states that explain the replies so far.
An eviction may also happen at any time, in the slots whose keys may have an expiry.
"""

import enum
import itertools
import math
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import Any

import trio

from cluster.slots import slot_of
from meridian_resp.errors import REPLICAS_DOWN_OR_FULL
from tests.harness import collection_model as model
from tests.harness.histories import PATIENCE_S, Command, Connection, Error, ask, may_have_effect

#: Opens a connection to the node with a client port; to any node if none is running there.
Connect = Callable[[int], AbstractAsyncContextManager[Connection]]
#: Size of the values that fill the memory of an evicting cluster.
CACHED_BYTES = 10_000
_EXPIRY = 9_999_999_999
#: Errors that a script can get for a write.
_REFUSALS = ("MISCONF", "OOM ", REPLICAS_DOWN_OR_FULL)


class Mode(enum.Enum):
    """How the servers are configured."""

    PLAIN = enum.auto()
    #: With `maxmemory` and a volatile policy.
    EVICTING = enum.auto()
    REDIRECTING = enum.auto()


class _Flushes:
    """Counts the calls of FLUSHALL. None begins after one whose outcome is unknown."""

    def __init__(self) -> None:
        self.begun = self.ended = 0


class _Slot:
    """The model of the keys with one hash tag."""

    def __init__(self, tag: str, flushes: _Flushes) -> None:
        self.tag = tag
        self.unknown: model.Request | None = None
        self.is_evictable = False
        self._flushes = flushes
        #: The keys, the number of flushes that they have seen, and whether `unknown` has run.
        self._states: list[tuple[model.State, int, bool]] = [({}, flushes.ended, False)]

    def observe(self, request: model.Request, replies: list[Any], flushes_min: int) -> None:
        states = self._states
        for state, flushes, has_run in states:  # also visits the appended states
            later = [({}, flushes + 1, has_run)] * (flushes < self._flushes.begun)
            if self.unknown and not has_run:
                later.append((self.unknown.run(state)[0], flushes, True))
            for evicted in state if self.is_evictable else ():
                later.append(({k: v for k, v in state.items() if k != evicted}, flushes, has_run))
            states += [one for one in later if one not in states]
        results = [(*request.run(s), n, has_run) for s, n, has_run in states if n >= flushes_min]
        self._states = [(s, n, has_run) for s, found, n, has_run in results if found == replies]
        allowed = [result[1] for result in results]
        assert self._states, f"wrong reply in {self.tag} to {request}: {replies}, not {allowed}"


class MixedClients:
    """The clients and their models.

    Args:
        elements: the size of the collections that several clients share.
    """

    def __init__(
        self, connect: Connect, random: Random, level: str, elements: int, mode: Mode
    ) -> None:
        self.counts: Counter[str] = Counter()
        self._connect, self._random, self._level, self._mode = connect, random, level, mode
        self._names = [f"job{number:05}" for number in range(elements)]
        self._tags = (f"{{{random.getrandbits(40):x}}}" for _ in itertools.count())
        self._flushes = _Flushes()
        self._slots: list[_Slot] = []
        #: The tags of shared collections, with the number of flushes before they were filled.
        self._shared: dict[str, int] = {}
        #: The keys that fill the memory, and whether each was found missing.
        self._cached: dict[str, bool] = {}
        #: Hashes with the expiry of each field, and the number of flushes before they were filled.
        self._expiring: dict[str, tuple[dict[str, float], int]] = {}
        #: The client port that the last MOVED has named for each slot.
        self._ports: dict[int, int] = {}

    async def run(self, stop: trio.Event) -> None:
        async def repeat(client: Callable[..., Any], *arguments: str) -> None:
            while not stop.is_set():
                await client(stop, *arguments)

        async with trio.open_nursery() as nursery:
            for kind in model.KINDS:
                nursery.start_soon(repeat, self._change_slot, kind)
            for kind in "HSZ":
                nursery.start_soon(repeat, self._scan_elements, kind)
            nursery.start_soon(repeat, self._share)
            nursery.start_soon(repeat, self._expire_fields)
            # With redirects, SCAN and FLUSHALL may miss a partition whose leader changes.
            if self._mode is not Mode.REDIRECTING:
                nursery.start_soon(repeat, self._scan)
            if self._mode is Mode.EVICTING:
                nursery.start_soon(repeat, self._fill_memory)

    async def flush(self) -> None:
        if self._flushes.begun == self._flushes.ended and self._mode is not Mode.REDIRECTING:
            self._flushes.begun += 1
            self._flushes.ended += await self._ask(("FLUSHALL",)) == ["OK"]

    async def check(self) -> None:
        """Reads all collections. The cluster must be healthy."""
        for slot in self._slots:
            assert await self._request(slot, model.READ_ALL)
        for tag in self._shared:
            assert await self._check_shared(tag)
        for key in self._expiring:
            assert await self._check_fields(key)
        if self._cached:
            await self._check_cached(list(self._cached))

    async def _ask(self, *commands: Command) -> list[Any]:
        """Sends commands to any node, and again to the node that MOVED names."""
        await trio.sleep(self._random.uniform(0, 0.2))
        port, deadline = 0, trio.current_time() + PATIENCE_S
        while True:
            async with self._connect(port) as connection:
                _, *replies = await ask(connection, ("CONSISTENCY", self._level), *commands)
            last, port = replies[-1], self._find_redirect(replies)
            self.counts[last.split()[0] if _has_failed(last) else "replies"] += 1
            if not (port and str(last).startswith(("MOVED", "EXECABORT"))):
                return replies
            assert trio.current_time() < deadline, f"endless redirects for {commands}"
            await trio.sleep(0.05)

    def _find_redirect(self, replies: list[Any]) -> int:
        """Returns the port that a MOVED names, or 0."""
        for reply in replies:
            if isinstance(reply, Error) and reply.startswith("MOVED"):
                assert self._mode is Mode.REDIRECTING, reply
                _, slot, address = reply.split()
                port = self._ports[int(slot)] = int(address.rpartition(":")[2])
                return port
        return 0

    # --- slots with a single client ---

    async def _change_slot(self, stop: trio.Event, kind: str) -> None:
        self._slots.append(slot := _Slot(next(self._tags), self._flushes))
        while not (stop.is_set() or slot.unknown) and self._random.random() < 0.97:
            await self._request(slot, model.random_request(self._random, kind))
            if self._random.random() < 0.2:
                await self._request(slot, model.READ_ALL)

    async def _request(self, slot: _Slot, request: model.Request) -> bool:
        """Checks the reply to a request; returns False if there was none."""
        flushes_min = self._flushes.ended
        if self._mode is Mode.EVICTING:
            slot.is_evictable |= any(command[0] == "EXPIRE" for command in request.commands)
        commands = [[w.replace("{t}", slot.tag) for w in one] for one in request.on_the_wire()]
        *_, reply = await self._ask(*commands)
        if request.form == "script" and isinstance(reply, list) and "OOM " in str(reply):
            # As in Redis, a script that has deleted something may write from then on.
            has_run = [not str(one).startswith("OOM ") for one in reply]
            request = model.Request("script", list(itertools.compress(request.commands, has_run)))
            reply = list(itertools.compress(reply, has_run))
        if request.form == "script" and any(text in str(reply) for text in _REFUSALS):
            return False  # each of its writes was refused
        if not _has_failed(reply):
            slot.observe(request, request.normalized(reply), flushes_min)
        elif may_have_effect(reply) and request is not model.READ_ALL:
            slot.unknown = request
        return not _has_failed(reply)

    # --- a slot in which several clients move elements between two lists and two sets ---

    async def _share(self, stop: trio.Event) -> None:
        tag, flushes = next(self._tags), self._flushes.ended
        fill = ("RPUSH", f"{tag}la", *self._names), ("SADD", f"{tag}sa", *self._names)
        if _has_failed((await self._ask(("MULTI",), *fill, ("EXEC",)))[-1]):
            return
        self._shared[tag] = flushes

        async def repeat(step: Callable[[str], Any]) -> None:
            while not stop.is_set() and flushes == self._flushes.ended:
                await step(tag)

        async with trio.open_nursery() as nursery:
            for step in (self._move, self._move, self._move_watched, self._check_shared):
                nursery.start_soon(repeat, step)

    async def _move(self, tag: str) -> None:
        a, b = self._random.sample("ab", 2)
        text = self._random.choice(
            (
                f"BLMOVE @l{a} @l{b} LEFT RIGHT 0.5",
                f"RENAMENX @l{a} @l{b}",
                f"RENAMENX @s{a} @s{b}",
                f"SMOVE @s{a} @s{b} {self._random.choice(self._names[:2])}",
                "SUNIONSTORE @union @sa @sb",
                "ZUNIONSTORE @ranked 2 @sa @sb",
                "SORT @union ALPHA STORE @sorted",
                f"PEXPIRE @union {self._random.choice((1, 50, 500))}",
            )
        )
        await self._ask(text.replace("@", tag).split())

    async def _move_watched(self, tag: str) -> None:
        """Loses or duplicates an element if EXEC misses a change of the watched list."""
        source, target = self._random.sample((f"{tag}la", f"{tag}lb"), 2)
        async with self._connect(self._ports.get(slot_of(tag.encode()), 0)) as connection:
            read = ("CONSISTENCY", self._level), ("WATCH", source), ("LINDEX", source, 0)
            replies = await ask(connection, *read)
            await trio.sleep(self._random.choice((0.05, 0.2, 1)))
            if replies[-1] and not any(map(_has_failed, replies)):
                move = ("LPOP", source), ("RPUSH", target, replies[-1])
                await ask(connection, ("MULTI",), *move, ("EXEC",))

    async def _check_shared(self, tag: str) -> bool:
        reads = [("LRANGE", tag + key, 0, -1) for key in ("la", "lb", "sorted")]
        reads += [("SMEMBERS", tag + key) for key in ("sa", "sb", "union")]
        await trio.sleep(0.2)
        (stale,) = await self._ask(("CONSISTENCY", "ONE", "SUNION", f"{tag}sa", f"{tag}sb"))
        assert _has_failed(stale) or sorted(stale) in ([], self._names), f"wrong copy: {stale}"
        *_, reply = await self._ask(
            ("MULTI",), *reads, ("ZRANGEBYSCORE", f"{tag}ranked", 1, 1), ("EXEC",)
        )
        if _has_failed(reply):
            return False
        if any(reply) or self._shared[tag] == self._flushes.begun:
            la, lb, ordered, sa, sb, union, ranked = reply
            for found in (la + lb, sa + sb, *filter(None, (ordered, union, ranked))):
                assert sorted(found) == self._names, f"wrong elements in {tag}: {reply}"
        return True

    # --- collections that are scanned while they grow and shrink ---

    async def _scan_elements(self, stop: trio.Event, kind: str) -> None:
        """Each call may reach another leader, or a follower."""
        random, key, flushes = self._random, next(self._tags), self._flushes.ended
        # A long element keeps a collection from being returned in one call.
        lasting, passing = {*self._names, "long" * 20}, [f"other{n}" for n in range(60)]
        if _has_failed((await self._ask(_adding(kind, key, sorted(lasting))))[0]):
            return
        cursor, found = 0, set()
        while cursor != "0":
            some = random.sample(passing, 30)
            removal = ("HDEL" if kind == "H" else f"{kind}REM", key, *some)
            if random.random() < 0.3:
                await self._ask(random.choice((_adding(kind, key, some), removal)))
            level = random.choice(("ONE", self._level, self._level))
            (reply,) = await self._ask(
                ("CONSISTENCY", level, f"{kind}SCAN", key, cursor, "COUNT", 5)
            )
            # A follower may not have the key yet.
            if not (_has_failed(reply) or (level == "ONE" and reply == ["0", []])):
                cursor = reply[0]
                found.update(reply[1] if kind == "S" else reply[1][::2])
        if flushes == self._flushes.begun:
            wrong = found.difference(passing) ^ lasting
            assert not wrong, f"wrong elements in {kind}SCAN: {sorted(wrong)}"
            self.counts["element scans"] += 1

    # --- hashes whose fields expire ---

    async def _expire_fields(self, stop: trio.Event) -> None:
        """Also writes a hash that no client reads, so that only the expiry cycle deletes it."""
        random, key, flushes = self._random, next(self._tags), self._flushes.ended
        names, now_ms = self._names[: random.choice((3, 30))], await self._now_ms(0)
        fields = ("FIELDS", len(names), *_adding("H", key, names)[2:])
        writes = [("HSETEX", one, "PX", 1500, *fields) for one in (key, f"{key}brief")]
        expiries: dict[str, float] = {}
        for some in (names[::3], names[1::3]):
            at_ms = int(now_ms) + random.choice((1000, 3000, 10_000))
            writes.append(("HPEXPIREAT", key, at_ms, "FIELDS", len(some), *some))
            expiries |= dict.fromkeys(some, at_ms)
        writes.append(("HPERSIST", key, "FIELDS", len(names[2::3]), *names[2::3]))
        if not _has_failed((await self._ask(("MULTI",), *writes, ("EXEC",)))[-1]):
            self._expiring[key] = dict.fromkeys(names, math.inf) | expiries, flushes
        for older in list(self._expiring)[-5:]:
            await self._check_fields(older)

    async def _check_fields(self, key: str) -> bool:
        """A field exists until its expiry, and no longer. Returns False if there was no reply."""
        expiries, flushes = self._expiring[key]
        before_ms = await self._now_ms(0)
        (found,) = await self._ask(("HKEYS", key))
        after_ms = await self._now_ms(math.inf)
        if _has_failed(found):
            return False
        if found or flushes == self._flushes.begun:
            needed = {name for name, at_ms in expiries.items() if at_ms > after_ms}
            allowed = {name for name, at_ms in expiries.items() if at_ms > before_ms}
            assert needed <= {*found} <= allowed, f"wrong fields: {before_ms} {found} {expiries}"
            self.counts["hashes with expired fields"] += len(found) < len(expiries)
        return True

    async def _now_ms(self, fallback: float) -> float:
        """Returns the time on the clock that all servers share."""
        async with self._connect(0) as connection:
            (reply,) = await ask(connection, ("TIME",))
        return fallback if _has_failed(reply) else int(reply[0]) * 1000 + int(reply[1]) // 1000

    # --- keys in many slots ---

    async def _fill_memory(self, stop: trio.Event) -> None:
        keys = [f"cached{next(self._tags)}" for _ in range(8)]
        replies = await self._ask(*[("SETEX", key, 5000, _cached_value(key)) for key in keys])
        self._cached |= {k: False for k, r in zip(keys, replies, strict=True) if r == "OK"}
        if self._cached:
            await self._check_cached(self._random.choices(list(self._cached), k=8))

    async def _check_cached(self, keys: list[str]) -> None:
        replies = await self._ask(*[("GET", key) for key in keys])
        for key, reply in zip(keys, replies, strict=True):
            if reply is None:
                self._cached[key] = True
            elif not _has_failed(reply):
                assert reply == _cached_value(key), f"wrong value of {key}"
                assert not self._cached[key], f"the evicted key {key} is back"

    async def _scan(self, stop: trio.Event) -> None:
        """Also writes keys that no client reads, so that only the expiry cycle deletes them."""
        prefix, flushes = next(self._tags)[1:-1], self._flushes.ended
        keys = [f"{prefix}:{number}" for number in range(8)]
        writes = [("SADD", key, *self._names[:12]) for key in keys]
        writes += [("EXPIREAT", key, _EXPIRY) for key in keys]
        writes += [("SET", f"brief{key}", 1, "PX", 1500) for key in keys]
        if any(map(_has_failed, await self._ask(*writes))):
            return
        cursor, found = 0, []
        while cursor != "0":
            (reply,) = await self._ask(("SCAN", cursor, "MATCH", f"{prefix}*", "COUNT", 3))
            if not _has_failed(reply):
                cursor, found = reply[0], found + reply[1]
            if stop.is_set():
                return
        reads = [("EXPIRETIME", key) for key in keys]
        *times, listed = await self._ask(*reads, ("KEYS", f"{prefix}*"))
        if self._mode is Mode.EVICTING and not _has_failed(listed):
            # Keys with an expiry may be evicted. Those that are left have existed all the time.
            assert {*listed} <= {*found} <= {*keys}, f"wrong keys in a scan: {found}"
        elif flushes == self._flushes.begun and self._mode is Mode.PLAIN:
            assert sorted(found) == keys, f"wrong keys in a scan: {found}"
            assert _has_failed(listed) or sorted(listed) == keys, f"wrong keys: {listed}"
            assert all(one == _EXPIRY or _has_failed(one) for one in times), times
            self.counts["scans"] += 1


def _adding(kind: str, key: str, names: list[str]) -> Command:
    if kind == "S":
        return ("SADD", key, *names)
    pairs = [(name, 1) if kind == "H" else (1, name) for name in names]
    return ("HSET" if kind == "H" else "ZADD", key, *itertools.chain(*pairs))


def _cached_value(key: str) -> str:
    return key.ljust(CACHED_BYTES, ".")


def _has_failed(reply: Any) -> bool:
    """Returns whether a reply reports a fault of the cluster. Fails for undocumented errors."""
    if not isinstance(reply, Error) or reply.startswith(model.ERRORS):
        return False
    if not reply.startswith("MOVED"):
        may_have_effect(reply)
    return True
