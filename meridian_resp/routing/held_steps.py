"""Steps of a running command that wait until the data that it has read is committed."""

from typing import TYPE_CHECKING

import trio

from cluster.replication.quorum_waits import Failure
from meridian_resp.errors import CommandError
from meridian_resp.routing.forward_execution import TRANSFER_ENDED, ProxySession
from meridian_resp.session.outcomes import RunAgain, with_last_arguments

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from cluster.replication.quorum_waits import Failed
    from meridian_resp.protocol.replies import Reply
    from meridian_resp.routing.replicas import Partition, Replicas
    from meridian_resp.session.session import Session


class HeldTransfer:
    """Delays MIGRATE until the values that it has read have their quorum. Implements `Held`."""

    def __init__(
        self,
        send: Callable[[], Awaitable[Reply]],
        partition: Partition,
        hold_reply: Callable[[], None],
    ) -> None:
        self._send = send
        self._partition = partition
        self._hold_reply = hold_reply
        self._settled = trio.Event()
        self._refusal = ""

    async def run(self) -> Reply:
        await self._settled.wait()
        if self._refusal:
            raise CommandError(self._refusal)
        return await self._send()

    def before_reply(self) -> None:
        """The command may start again only if nothing was sent. A refusal needs no quorum."""
        if not self._refusal:
            try:
                self._hold_reply()
            except RunAgain, CommandError:
                raise CommandError(TRANSFER_ENDED) from None
        elif self._partition.is_closed:
            self._hold_reply()

    def release(self) -> None:
        self._settled.set()

    def fail(self, text: str, failed: Failed) -> None:
        if failed.reason is Failure.TIMEOUT:
            self._refusal = text.partition(";")[0] + "; nothing was done"
        else:
            self._refusal = "TRYAGAIN No key was sent, because the last writes may be lost"
        self._settled.set()


class LastArguments:
    """Replaces the last arguments of a blocked command on release. Implements `Held`."""

    def __init__(
        self,
        replicas: Replicas,
        partition: Partition,
        session: Session,
        arguments: list[bytes],
        last: Sequence[bytes],
    ) -> None:
        self._replicas = replicas
        self._partition = partition
        self._session = session
        self._arguments = arguments
        self._last = last

    def hold(self) -> None:
        group = self._partition.group
        self._replicas.core.wait(self, [(group, group.majority)])

    def release(self) -> None:
        if self._partition.is_closed:  # the data that the command has read may be undone
            return
        self._arguments[:] = with_last_arguments(self._arguments, self._last)
        if isinstance(self._session, ProxySession):
            self._session.replace_last_arguments(self._last)

    def fail(self, text: str, failed: Failed) -> None:
        """Tries again while the command waits here. Otherwise it restarts with its arguments."""
        is_lost = self._partition.is_closed or failed.reason is Failure.LEADERSHIP_LOST
        if self._session.is_blocked and not (self._session.is_gone or is_lost):
            self.hold()
