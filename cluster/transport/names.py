"""Resolves host names without blocking the reactor.

`find` answers from a cache, and the task `run` does the lookups. An entry is refreshed after 30
seconds. It stays valid until a lookup succeeds, so a DNS outage does not affect known hosts.
"""

import logging
import math
import socket
from collections.abc import Awaitable, Callable
from typing import Final

import trio
from attrs import frozen

from cluster.transport.network import is_numeric

logger = logging.getLogger(__name__)

Lookup = Callable[[str], Awaitable[tuple[str, ...]]]

FRESH_S: Final = 30.0
#: The minimum time between a failed lookup and the next.
RETRY_S: Final = 5.0
LOOKUP_TIMEOUT_S: Final = 10.0
HOSTS_MAX: Final = 1024


@frozen
class _Answer:
    addresses: tuple[str, ...]
    ask_again_at: float


async def look_up(host: str) -> tuple[str, ...]:
    """Returns the IP addresses of a host; empty if the lookup fails."""
    try:
        found = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError, RuntimeError) as failure:  # also an invalid name, or no thread
        logger.debug("No address of %s: %s", host, failure)
        return ()
    return tuple(dict.fromkeys(str(entry[4][0]) for entry in found))


class NameCache:
    """Implements `Names`. `lookup` is the system's resolver by default."""

    def __init__(self, monotonic: Callable[[], float], lookup: Lookup = look_up) -> None:
        self._monotonic = monotonic
        self._lookup = lookup
        self._answers: dict[str, _Answer] = {}
        self._asked: set[str] = set()
        self._send, self._receive = trio.open_memory_channel[str](math.inf)

    def find(self, host: str) -> tuple[str, ...] | None:
        if is_numeric(host):
            return (host,)
        answer = self._answers.get(host)
        if (answer is None or self._monotonic() >= answer.ask_again_at) and (
            host not in self._asked and len(self._asked) < HOSTS_MAX
        ):
            self._asked.add(host)
            self._send.send_nowait(host)
        return None if answer is None else answer.addresses

    def known(self, host: str) -> tuple[str, ...]:
        """Returns a host's cached addresses. Starts no lookup, so a signal handler may call it."""
        if answer := self._answers.get(host):
            return answer.addresses
        return (host,) if is_numeric(host) else ()

    async def run(self) -> None:
        """Resolves the names that `find` has missed, one at a time, until cancelled."""
        async for host in self._receive:
            addresses: tuple[str, ...] = ()
            with trio.move_on_after(LOOKUP_TIMEOUT_S):
                addresses = await self._lookup(host)
            self._asked.discard(host)
            self._keep(host, addresses)

    def _keep(self, host: str, addresses: tuple[str, ...]) -> None:
        known = self._answers.pop(host, None)
        if known is None and len(self._answers) >= HOSTS_MAX:
            del self._answers[next(iter(self._answers))]
        wait_s = FRESH_S if addresses else RETRY_S
        if known is not None and not addresses:
            addresses = known.addresses
        self._answers[host] = _Answer(addresses, self._monotonic() + wait_s)
