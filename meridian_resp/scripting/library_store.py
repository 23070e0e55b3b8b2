"""Stores the code of function libraries, or in the same way the definitions of indexes.

Without a cluster, the code is in a system record, which is committed with the tick. In a cluster
it is in the cluster map. A change there is a compare-and-set, and its reply waits until all live
nodes have the new map. A node that enters a cluster moves the libraries of its system record to
the map.
"""

import logging
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

import attrs
import trio

from cluster.metadata import libraries
from cluster.requests import AnnounceEpoch, AwaitShared, ClusterRequestRefused
from meridian_resp.commands.cluster.arguments import refusal_text
from meridian_resp.errors import NOT_IN_MULTI, CommandError, append_failed
from meridian_resp.session.cluster_port import is_outside
from meridian_resp.session.outcomes import Later
from storage import StorageError
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from meridian_resp.keyspace.numbered import NamedRecord
    from meridian_resp.scripting.catalog import Sources
    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.context import Context

    #: Takes the current libraries and returns the new ones. Raises CommandError.
    Edit = Callable[[Sources], Sources]

logger = logging.getLogger(__name__)

_ATTEMPTS_MAX: Final = 50
_RETRY_S: Final = 1.0
_NO_MAP: Final = "CLUSTERDOWN This node does not have the current cluster map yet"
_OUTSIDE: Final = (
    "CLUSTERDOWN This node is not a member of a cluster, so it does not have the cluster's "
    "functions and indexes. Connect to a member"
)
_SHARING: Final = "TRYAGAIN The functions or indexes of this node are not in the cluster map yet"
_TOO_LARGE: Final = (
    "ERR The libraries and the definitions of indexes together exceed the limit of "
    f"{libraries.CODE_BYTES_MAX >> 20} MB"
)


@attrs.frozen
class Subject:
    """What a store contains.

    Attributes:
        prefix: of its names in the map; empty, or a word and a space.
        protocol: the first version whose map may have such entries.
        refusal: the error in a cluster with an older version.
        protocol_of: returns the first version for an entry, if some need a later one.
    """

    noun: str
    prefix: str
    protocol: int
    refusal: str
    protocol_of: Callable[[bytes], int] | None = None

    def select(self, entries: Sources) -> dict[str, bytes]:
        """Returns its own entries of the map, without the prefix."""
        return {
            name.removeprefix(self.prefix): code
            for name, code in entries.items()
            if name[: name.find(" ") + 1] == self.prefix
        }


FUNCTIONS: Final = Subject(
    "library", "", libraries.PROTOCOL,
    "ERR Functions are available when all nodes of the cluster are upgraded",
)  # fmt: skip


class LibraryStore:
    """The libraries of this node or its cluster.

    Args:
        checked: returns its argument if the last entry fits with the others. Raises CommandError.
        sync: fsyncs the log.
    """

    def __init__(
        self,
        context: Context,
        subject: Subject,
        own: NamedRecord,
        checked: Edit,
        sync: Callable[[], Awaitable[object]],
    ) -> None:
        self._server = context.server
        self._node_settings = context.settings
        self._own = own
        self._subject = subject
        self._checked = checked
        self._sync = sync
        self._sharing = trio.Lock()
        self._changing = trio.StrictFIFOLock()
        #: The number of changes that have timed out.
        self._timeouts = 0
        #: The libraries of the map, and the settings from which they were read.
        self._shared: Sources = {}
        self._settings: Mapping[str, str] = {}

    def sources(self) -> Sources:
        """Returns the libraries; usually the same object until they change."""
        port = self._server.cluster
        current = None if port is None else port.map()
        if current is None:
            if port is not None and port.is_starting:
                raise CommandError(_NO_MAP)
            return self._own.entries
        if current.settings is not self._settings:
            self._settings = current.settings
            self._shared = self._subject.select(libraries.libraries_of(current))
        return self._shared

    @property
    def is_sharing(self) -> bool:
        """Whether `sources` lacks own libraries that the map can get without an upgrade."""
        port, own, subject = self._server.cluster, self._own.entries, self._subject
        current = None if port is None else port.map()
        if current is None or not self._own.is_unshared:
            return False
        needed = map(subject.protocol_of, own.values()) if subject.protocol_of else ()
        return current.protocol >= max([subject.protocol, *needed])

    def all_sources(self) -> Sources:
        """Like `sources`, for a copy of the data. Raises CommandError if some are missing."""
        if self.is_sharing:
            raise CommandError(_SHARING)
        self._check_membership()
        return self.sources()

    def _check_membership(self) -> None:
        """Raises CommandError if this node is outside a cluster.

        It passes if the node has entries of its own, or if `cluster-redirects` is on.
        """
        port, settings = self._server.cluster, self._node_settings
        is_for_cluster = not (self._own.entries or settings.cluster_redirects)
        if port is not None and is_for_cluster and is_outside(port, settings.seeds):
            raise CommandError(_OUTSIDE)

    async def wait_complete(self) -> str:
        """Waits until `sources` has the libraries of all live nodes. Raises CommandError.

        Returns the names of the members that have not answered, as a text.
        """
        port = self._server.cluster
        if port is None or port.map() is None:
            return ""
        try:
            return (await port.request(AwaitShared(self._subject.noun))).text
        except ClusterRequestRefused as refusal:
            raise CommandError(refusal_text(refusal)) from None

    def change(self, edit: Edit, reply: bytes, *, is_appending: bool = False) -> bytes | Later:
        """Changes the libraries and returns the reply. `edit` may be called several times.

        `is_appending` marks FUNCTION RESTORE with APPEND. That works outside a cluster too,
        because `redis-cli --cluster add-node` sends it before the node joins.
        """
        port = self._server.cluster
        if port is None:
            self._own.set(edit(self.sources()))
            return reply
        if self._server.is_in_transaction:
            raise CommandError(NOT_IN_MULTI)

        async def work() -> bytes:
            try:
                if port.map() is None:
                    if not is_appending:
                        self._check_membership()
                    await self._save_own(edit(self.sources()))
                else:
                    await port.request(AnnounceEpoch(await self._commit_in_order(port, edit)))
            except ClusterRequestRefused as refusal:
                raise CommandError(refusal_text(refusal)) from None
            return reply

        return Later(work)

    async def run(self, map_changed: Wakeup) -> None:
        """Moves this node's own libraries to the map of its cluster, until cancelled."""
        reported = ""
        while (port := self._server.cluster) is not None:
            try:
                await self._share_own(port)
            except (CommandError, ClusterRequestRefused) as failure:
                # The other codes are for failures that pass without the operator.
                is_new = failure.text.startswith("ERR") and failure.text != reported
                reported = failure.text if is_new else reported
                logger.log(
                    logging.WARNING if is_new else logging.DEBUG,
                    "No %s of this node is in the cluster map yet: %s",
                    self._subject.noun, failure.text,
                )  # fmt: skip
                await self._server.sleep(_RETRY_S)
            else:
                await map_changed.wait()

    async def _commit_in_order(self, port: ClusterPort, edit: Edit) -> int:
        """Like `_commit`, after the earlier changes of this node's clients.

        Otherwise a change whose client has given up could be retried after a later one.
        """
        timeouts = self._timeouts
        async with self._changing:
            if self._timeouts != timeouts:
                # Otherwise the timeouts of all queued changes would add up.
                raise CommandError("TRYAGAIN An earlier change has timed out; nothing was done")
            try:
                await self._share_own(port)
                return await self._commit(port, edit)
            except ClusterRequestRefused as refusal:
                self._timeouts += refusal.is_unknown
                raise

    async def _commit(self, port: ClusterPort, edit: Edit) -> int:
        """Commits an edit, retrying after conflicts; returns the epoch of the resulting map."""
        for _ in range(_ATTEMPTS_MAX):
            current, before = port.map(), self.sources()
            if current is None:
                raise CommandError(_NO_MAP)
            after = edit(before)
            if current.protocol < self._subject.protocol:
                if after:
                    raise CommandError(self._subject.refusal)
                return current.epoch
            protocol_of = self._subject.protocol_of
            for name, code in sorted(after.items() - before.items()):
                if protocol_of and current.protocol < protocol_of(code):
                    raise CommandError(
                        f"ERR The {self._subject.noun} {name[:100]} has an option that is "
                        "available when all nodes of the cluster are upgraded"
                    )
            entries, prefix = libraries.libraries_of(current), self._subject.prefix
            changed = entries | {prefix + name: b"" for name in before}
            changed |= {prefix + name: code for name, code in after.items()}
            if sum(map(len, changed.values())) > libraries.CODE_BYTES_MAX:
                raise CommandError(_TOO_LARGE)  # or all voters would save each rejected attempt
            try:
                # Proposed even if nothing changes, because this node's map may be outdated.
                return (await port.request(libraries.command_for(entries, changed))).epoch
            except ClusterRequestRefused as refusal:
                if not refusal.text.endswith(libraries.OUTDATED):
                    raise
        raise CommandError(f"TRYAGAIN {libraries.OUTDATED}; nothing was done")

    async def _share_own(self, port: ClusterPort) -> None:
        async with self._sharing:
            own = self._own.entries
            if own and port.map() is not None:
                if self._own.is_unshared:
                    noun, dropped = self._subject.noun, dict[str, str]()
                    await self._commit(port, lambda shared: self._with_own(shared, dropped))
                    for name, reason in dropped.items():
                        logger.warning(
                            "This node drops its %s %s (%s): %r", noun, name, reason, own[name]
                        )
                    self._own.shared = own
                await self._save_own({})

    def _with_own(self, shared: Sources, dropped: dict[str, str]) -> Sources:
        """Sets `dropped` to the own libraries that cannot be added, with the reasons."""
        dropped.clear()
        noun = self._subject.noun
        for name, code in self._own.entries.items():
            if shared.get(name) == code:
                continue
            try:
                if name in shared:
                    raise CommandError(f"the cluster has another {noun} with this name")
                shared = self._checked({**shared, name: code})
            except CommandError as failure:
                dropped[name] = failure.text
        return shared

    async def _save_own(self, sources: Sources) -> None:
        try:
            self._own.commit(sources)
        except StorageError as failure:
            raise CommandError(append_failed(failure)) from None
        try:
            await self._sync()
        except StorageError as failure:
            raise CommandError(f"UNKNOWN The change is not durable yet: {failure}") from None
