"""Clients that use all data types in a cluster, while another client runs FLUSHALL.

A request without a result may take effect at any later time, and FLUSHALL reaches each slot at
another time. So the model of a slot is the list of all states that explain the replies so far.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import Any

import trio

from tests.harness import collection_model as model
from tests.harness.histories import Command, Connection, Error, ask, may_have_effect

Connect = Callable[[], AbstractAsyncContextManager[Connection]]
_EXPIRY = 9_999_999_999


class _Flushes:
    """Counts the calls of FLUSHALL. None begins after one whose outcome is unknown."""

    def __init__(self) -> None:
        self.begun = self.ended = 0


class _Slot:
    """The model of the keys with one hash tag."""

    def __init__(self, tag: str, flushes: _Flushes) -> None:
        self.tag = tag
        self.unknown: model.Request | None = None
        self._flushes = flushes
        #: The keys, the number of flushes that they have seen, and whether `unknown` has run.
        self._states: list[tuple[model.State, int, bool]] = [({}, flushes.ended, False)]

    def observe(self, request: model.Request, replies: list[Any], flushes_min: int) -> None:
        states = self._states
        for state, flushes, has_run in states:  # also visits the appended states
            later = [({}, flushes + 1, has_run)] * (flushes < self._flushes.begun)
            if self.unknown and not has_run:
                later.append((self.unknown.run(state)[0], flushes, True))
            states += [one for one in later if one not in states]
        results = [(*request.run(s), n, has_run) for s, n, has_run in states if n >= flushes_min]
        self._states = [(s, n, has_run) for s, found, n, has_run in results if found == replies]
        allowed = [result[1] for result in results]
        assert self._states, f"wrong reply in {self.tag} to {request}: {replies}, not {allowed}"


class MixedClients:
    """The clients and their models.

    Args:
        connect: opens a connection to any running node.
        elements: the size of the collections that several clients share.
    """

    def __init__(self, connect: Connect, random: Random, level: str, elements: int) -> None:
        self.counts: Counter[str] = Counter()
        self._connect, self._random, self._level = connect, random, level
        self._names = [f"job{number:05}" for number in range(elements)]
        self._tags = (f"{{{random.getrandbits(40):x}}}" for _ in itertools.count())
        self._flushes = _Flushes()
        self._slots: list[_Slot] = []
        #: The tags of shared collections, with the number of flushes before they were filled.
        self._shared: dict[str, int] = {}

    async def run(self, stop: trio.Event) -> None:
        async def repeat(client: Callable[..., Any], *arguments: str) -> None:
            while not stop.is_set():
                await client(stop, *arguments)

        async with trio.open_nursery() as nursery:
            for kind in model.KINDS:
                nursery.start_soon(repeat, self._change_slot, kind)
            nursery.start_soon(repeat, self._share)
            nursery.start_soon(repeat, self._scan)

    async def flush(self) -> None:
        if self._flushes.begun == self._flushes.ended:
            self._flushes.begun += 1
            self._flushes.ended += await self._ask(("FLUSHALL",)) == ["OK"]

    async def check(self) -> None:
        """Reads all collections. The cluster must be healthy."""
        for slot in self._slots:
            assert await self._request(slot, model.READ_ALL)
        for tag in self._shared:
            assert await self._check_shared(tag)

    async def _ask(self, *commands: Command) -> list[Any]:
        await trio.sleep(self._random.uniform(0, 0.2))
        async with self._connect() as connection:
            _, *replies = await ask(connection, ("CONSISTENCY", self._level), *commands)
        last = replies[-1]
        self.counts[last.split()[0] if _has_failed(last) else "replies"] += 1
        return replies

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
        commands = [[w.replace("{t}", slot.tag) for w in one] for one in request.on_the_wire()]
        *_, reply = await self._ask(*commands)
        if request.form == "script" and "MISCONF" in str(reply):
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
        async with self._connect() as connection:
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

    # --- keys in many slots ---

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
        if flushes == self._flushes.begun:
            assert sorted(found) == keys, f"wrong keys in a scan: {found}"
            assert _has_failed(listed) or sorted(listed) == keys, f"wrong keys: {listed}"
            assert all(one == _EXPIRY or _has_failed(one) for one in times), times
            self.counts["scans"] += 1


def _has_failed(reply: Any) -> bool:
    """Returns whether a reply reports a fault of the cluster. Fails for undocumented errors."""
    if not isinstance(reply, Error) or reply.startswith(model.ERRORS):
        return False
    may_have_effect(reply)
    return True
