"""Publish and subscribe.

A message is encoded once per protocol version. The same bytes are added to the replies of all
subscribers, and are sent at the end of the tick. If the tick cannot be logged they are dropped,
because a transaction may have published changes that were undone.
"""

import logging
from typing import TYPE_CHECKING, Final, NamedTuple

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.glob import Matcher, matcher
from meridian_resp.protocol.replies import Push, Reply, bulk, encode, integer
from meridian_resp.session.replies import PublishedMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from cluster.replication.group import Group
    from meridian_resp.session.registry import CommandSpec
    from meridian_resp.session.session import Session

logger = logging.getLogger(__name__)

#: What a queued message counts besides its channel and text, so that empty ones are limited too.
_OVERHEAD_BYTES: Final = 64
#: Bytes of messages between two checks of the output limits. One command can publish gigabytes,
#: so the check at the end of the tick is not enough.
_UNCHECKED_BYTES_MAX: Final = 8 << 20
#: Publishers on a cluster node wait if its queued messages, or those on a link, exceed this size.
CONGESTED_BYTES: Final = 4 << 20
#: Above this `PubSub.queued_work`, they take turns, since one tick may deliver the whole queue.
_CONGESTED_WORK: Final = 200_000
#: Commands that a subscriber may use in RESP2, where it could confuse replies with messages.
_FOR_SUBSCRIBERS: Final = frozenset({"ping", "quit", "reset"})


def is_for_subscribers(spec: CommandSpec) -> bool:
    return spec.name in _FOR_SUBSCRIBERS or spec.name.endswith("subscribe")


class Publication(NamedTuple):
    """A published message that a cluster node queues until the end of the tick.

    Attributes:
        awaits_commit: it may reveal changes of this tick.
        is_local: it is not for the subscribers on other nodes.
        needs: `Session.needs` of the transaction or script that has published it. Its later
            commands add to this list. Forwarded requests share a session, but not this list.
    """

    is_for_shard: bool
    channel: bytes
    text: bytes
    awaits_commit: bool
    is_local: bool = False
    needs: Sequence[tuple[Group, int]] = ()


class Topics:
    """Channels, patterns or shard channels, with their subscribers.

    Args:
        prefix: prefix of the command names: empty, `p` or `s`.
        of: returns a client's subscriptions, the inverse of `subscribers`.
        count: returns the subscription count that a confirmation contains.
    """

    def __init__(
        self,
        prefix: bytes,
        of: Callable[[Session], dict[bytes, None]],
        count: Callable[[Session], int],
    ) -> None:
        self._prefix = prefix
        self.of = of
        self._count = count
        #: In order of subscription.
        self.subscribers: dict[bytes, dict[Session, None]] = {}

    def add(self, session: Session, topic: bytes) -> bytes:
        """Subscribes a client; returns the confirmation."""
        self.of(session)[topic] = None
        self.subscribers.setdefault(topic, {})[session] = None
        return self._confirmation(session, b"subscribe", topic)

    def remove(self, session: Session, topic: bytes | None) -> bytes:
        """Unsubscribes a client; returns the confirmation. With None, it only confirms."""
        if topic is not None and topic in self.of(session):
            del self.of(session)[topic]
            subscribers = self.subscribers[topic]
            del subscribers[session]
            if not subscribers:
                del self.subscribers[topic]
        return self._confirmation(session, b"unsubscribe", topic)

    def _confirmation(self, session: Session, word: bytes, topic: bytes | None) -> bytes:
        name = None if topic is None else bulk(topic)
        push = Push([bulk(self._prefix + word), name, integer(self._count(session))])
        return encode(push, session.protocol)


def _count_common(session: Session) -> int:
    """Returns the number of channels and patterns together."""
    return len(session.channels) + len(session.patterns)


class PubSub:
    """All subscriptions of a node.

    Args:
        mark_dirty: makes the reactor send the session's replies at the end of the tick.
        close_flooded: closes the subscribers above their hard output limit.
        forwarded_bytes_max: size limit of a message to other nodes; None without a cluster.
        queued_bytes_max: on a cluster node, no message is queued while more than this waits.

    Attributes:
        outgoing: on a cluster node, the messages of this tick. routing/publications.py delivers
            them on all nodes, including this one.
        outgoing_bytes: size of `outgoing`.
        queued_bytes: size of the messages of this and earlier ticks that are not delivered yet.
        outgoing_work, queued_work: for the same messages, the number of local subscribers plus
            that of the patterns to match. Notifications do not count.
        had_turn: the clients that took a turn at a high `queued_work` since the last delivery.
        is_congested: publishers should wait. It is reset by routing/publications.py.
    """

    def __init__(
        self,
        mark_dirty: Callable[[Session], None],
        close_flooded: Callable[[], None],
        *,
        forwarded_bytes_max: int | None = None,
        queued_bytes_max: int = 0,
    ) -> None:
        self._mark_dirty = mark_dirty
        self._close_flooded = close_flooded
        self._unchecked_bytes = 0
        self._forwarded_bytes_max = forwarded_bytes_max
        self._queued_bytes_max = queued_bytes_max
        self.outgoing: list[Publication] = []
        self.outgoing_bytes = self.queued_bytes = 0
        self.outgoing_work = self.queued_work = 0
        self.had_turn: set[Session] = set()
        self.is_congested = False
        self.channels = Topics(b"", lambda session: session.channels, _count_common)
        self.patterns = Topics(b"p", lambda session: session.patterns, _count_common)
        self.shard_channels = Topics(
            b"s",
            lambda session: session.shard_channels,
            lambda session: len(session.shard_channels),
        )
        #: Matchers of the current patterns, and of some former ones.
        self._matchers: dict[bytes, Matcher] = {}

    def publish(
        self,
        channel: bytes,
        text: bytes,
        *,
        is_for_shard: bool = False,
        awaits_commit: bool = False,
        needs: Sequence[tuple[Group, int]] = (),
    ) -> int:
        """Sends a message to the subscribers on all nodes; returns the number of local ones.

        Raises:
            CommandError: the message is too long for other nodes, or too many are queued.
        """
        most = self._forwarded_bytes_max
        if most is None:
            return (self.deliver_to_shard if is_for_shard else self.deliver)(channel, text)
        if len(channel) + len(text) > most:
            raise CommandError(f"ERR A message to other nodes has at most {most} bytes")
        if not self._queue(Publication(is_for_shard, channel, text, awaits_commit, needs=needs)):
            raise CommandError(
                f"ERR More than {self._queued_bytes_max} bytes of messages wait for other nodes. "
                "Publish less at a time, or raise the option peer-queue-max"
            )
        if is_for_shard:
            count = work = len(self.shard_channels.subscribers.get(channel, ()))
        else:
            by_pattern = [len(subscribers) for _, subscribers in self._matching(channel)]
            count = len(self.channels.subscribers.get(channel, ())) + sum(by_pattern)
            work = count + len(self.patterns.subscribers)
        self.outgoing_work += work
        self.queued_work += work
        return count

    def take_turn(self, session: Session) -> bool:
        """Returns whether a client of a cluster node may publish now, instead of waiting."""
        if self.is_congested or session in self.had_turn:
            return False
        if self.queued_work > _CONGESTED_WORK:
            self.had_turn.add(session)
        return True

    def notify(self, channel: bytes, text: bytes, *, is_local: bool) -> None:
        """Publishes a keyspace notification. It is dropped if too many messages are queued."""
        most = self._forwarded_bytes_max
        if most is None:
            self.deliver(channel, text)
        else:
            is_local = is_local or len(channel) + len(text) > most
            self._queue(Publication(False, channel, text, True, is_local))

    def _queue(self, message: Publication) -> bool:
        """Returns False if there is no room."""
        if self.queued_bytes > self._queued_bytes_max:
            return False
        self.outgoing.append(message)
        size = len(message.channel) + len(message.text) + _OVERHEAD_BYTES
        self.outgoing_bytes += size
        self.queued_bytes += size
        if self.outgoing_bytes > CONGESTED_BYTES:
            self.is_congested = True
        if self.queued_bytes > self._queued_bytes_max:
            logger.warning(
                "Published messages fill half of peer-queue-max. Until they are sent, PUBLISH "
                "fails and notifications are dropped"
            )
        return True

    def receive(self, is_for_shard: bool, channel: bytes, text: bytes) -> None:
        """Delivers a message from any node to the local subscribers."""
        (self.deliver_to_shard if is_for_shard else self.deliver)(channel, text)

    def deliver(self, channel: bytes, text: bytes) -> int:
        """Sends a message to the local subscribers; returns their number."""
        sent = self._send(self.channels.subscribers.get(channel, ()), b"message", channel, text)
        for pattern, subscribers in self._matching(channel):
            sent += self._send(subscribers, b"pmessage", pattern, channel, text)
        return sent

    def _matching(self, channel: bytes) -> Iterator[tuple[bytes, dict[Session, None]]]:
        """Yields the patterns that match a channel, with their subscribers."""
        patterns = self.patterns.subscribers
        if len(self._matchers) > 2 * len(patterns):
            self._matchers.clear()
        for pattern, subscribers in patterns.items():
            fits = self._matchers.get(pattern)
            if fits is None:
                fits = self._matchers[pattern] = matcher(pattern)
            if fits(channel):
                yield pattern, subscribers

    def deliver_to_shard(self, channel: bytes, text: bytes) -> int:
        """Sends a message to this node's subscribers of a shard channel; returns their number."""
        subscribers = self.shard_channels.subscribers.get(channel, ())
        return self._send(subscribers, b"smessage", channel, text)

    def _send(self, subscribers: Iterable[Session], *parts: bytes) -> int:
        encoded: dict[int, PublishedMessage] = {}
        count = 0
        for session in subscribers:
            count += 1
            if session.is_closing:
                continue
            message = encoded.get(session.protocol)
            if message is None:
                push: Reply = Push([bulk(part) for part in parts])
                message = PublishedMessage(encode(push, session.protocol))
                encoded[session.protocol] = message
                self._unchecked_bytes += len(message)
            session.replies.ready.append(message)
            self._mark_dirty(session)
        if self._unchecked_bytes > _UNCHECKED_BYTES_MAX:
            self._unchecked_bytes = 0
            self._close_flooded()
        return count

    def find_subscribers(self) -> set[Session]:
        """Returns the clients that have any subscription."""
        kinds = self.channels, self.patterns, self.shard_channels
        return {one for topics in kinds for some in topics.subscribers.values() for one in some}

    def forget(self, session: Session) -> None:
        """Removes all subscriptions of a client without a message."""
        for topics in (self.channels, self.patterns, self.shard_channels):
            for topic in list(topics.of(session)):
                topics.remove(session, topic)
