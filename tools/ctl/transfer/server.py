"""The Meridian server or cluster that data is copied to or from, through one connection."""

import enum
import errno
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Final

from cluster.slots import SLOT_COUNT, SlotSet, slot_of
from meridian_resp.transfer.backups import OUTDATED_REPLICA
from meridian_resp.transfer.psync import LinkError
from meridian_resp.transfer.rdb import RdbError
from storage import StorageError
from tools.connection import (
    Answer,
    Connection,
    ConnectionLost,
    ErrorReply,
    Request,
    as_list,
    parse_info,
    reason,
)
from tools.ctl.output import Failure, OutputError, print_remark, readable
from tools.ctl.progress import Pace

#: RESTORE of a collection with millions of elements takes minutes.
TIMEOUT_S: Final = 900.0
#: How long requests are repeated while a partition has no leader, or a long script runs.
RETRY_S: Final = 60.0
_PASSING_ERRORS: Final = ("NOQUORUM", "UNKNOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY ")
#: Keys per SCAN. Requests for all of them must fit into the socket's buffers.
_SCAN_COUNT: Final = 200
#: A command needs this much room besides its payload.
_COMMAND_BYTES: Final = 64 << 10
_END_SIGNALS: Final = signal.SIGTERM, signal.SIGHUP
_FAILURES: Final = (
    Failure, OutputError, ConnectionLost, ErrorReply, LinkError, RdbError, StorageError, OSError,
)  # fmt: skip


class ClientName(enum.Enum):
    """The client name of a tool that needs the server for itself."""

    FOLLOWER = b"meridian-ctl-follow"
    #: A restore or import that needs an empty server.
    FILLER = b"meridian-ctl-fill"


def is_passing(answer: Answer | ErrorReply) -> bool:
    """Returns whether an error may end by itself. The command may have been executed."""
    return isinstance(answer, ErrorReply) and str(answer).startswith(_PASSING_ERRORS)


class Server:
    """The constructor raises Failure if the connection would not reach all keys."""

    def __init__(self, connection: Connection, pace: Pace) -> None:
        self.connection = connection
        self.pace = pace
        self.is_cluster = self.info("cluster").get("cluster_enabled") == "1"
        self.database_count = 1 if self.is_cluster else int(self._option("databases"))
        self.payload_bytes_max = min(
            int(self._option("proto-max-bulk-len")),
            int(self._option("client-query-buffer-limit")) - _COMMAND_BYTES,
        )
        has_limit = self._option("maxmemory") != b"0"
        self.may_evict = has_limit and self._option("maxmemory-policy") != b"noeviction"
        if self.is_cluster:
            self._require_forwarding()
            self.call("CONSISTENCY", "QUORUM")
        seconds, microseconds = map(as_bytes, as_list(self.call("TIME")))
        self._clock_offset_s = int(seconds) + int(microseconds) / 1e6 - time.monotonic()

    def _option(self, name: str) -> bytes:
        return as_bytes(as_list(self.call("CONFIG", "GET", name))[-1])

    def _require_forwarding(self) -> None:
        if self._option("cluster-redirects") == b"yes":
            raise Failure(
                f"{self.connection.address} does not forward requests to other nodes. Run"
                " `meridian-ctl config set cluster-redirects no` on it first. With workers,"
                " use their shared port"
            )

    def key_bytes_max(self) -> int:
        return int(self._option("key-size-max-bytes"))

    def transaction_bytes_max(self) -> int:
        return int(self._option("transaction-size-max-bytes"))

    def now_ms(self) -> int:
        """Returns the Unix time on the server's clock."""
        return int((time.monotonic() + self._clock_offset_s) * 1000)

    def repeat(self, requests: Sequence[Request]) -> list[Answer | ErrorReply]:
        """Sends requests until none has a passing error. They must be safe to repeat.

        A long wait is explained on standard error.

        Raises:
            ErrorReply: such an error remains after `RETRY_S`.
        """
        failed_at, is_explained = None, False
        while True:
            answers = list(self.connection.pipeline(requests))
            failure = next(filter(self._is_passing, answers), None)
            if not isinstance(failure, ErrorReply):
                return answers
            failed_at = self.pace.clock() if failed_at is None else failed_at
            waited_s = self.pace.clock() - failed_at
            if waited_s > RETRY_S:
                raise failure
            if waited_s > self.pace.slow_s and not is_explained:
                is_explained = True
                print_remark(f"trying again for up to {RETRY_S:g} s in all: {failure}")
            self.pace.sleep(self.pace.interval_s)

    def _is_passing(self, answer: Answer | ErrorReply) -> bool:
        """In a cluster, a leader that cannot write to its log hands its partitions over."""
        is_refused = isinstance(answer, ErrorReply) and str(answer).startswith("MISCONF")
        return is_passing(answer) or (is_refused and self.is_cluster)

    def call(self, *request: bytes | str | int) -> Answer:
        """Like `repeat`, for one request. Raises ErrorReply for any error."""
        return checked(self.repeat([request])[0])

    def info(self, section: str) -> dict[str, str]:
        """Like `call`, for a section of INFO."""
        return parse_info(as_bytes(self.call("INFO", section)).decode("utf-8", "replace"))

    @contextmanager
    def durable_writes(self) -> Iterator[None]:
        """The writes of the block are fsynced when it ends without an error.

        A single server needs only one fsync, because a power failure would end the connection.
        In a cluster, other nodes may lose power unnoticed, so each write waits for its fsync.
        """
        if self.is_cluster:
            self.call("CONSISTENCY", "LINEARIZABLE")
        yield
        self.fsync()

    def fsync(self) -> None:
        """Waits until a single server has fsynced its log."""
        self.call("CONSISTENCY", "LINEARIZABLE", "PING")

    def keep_alive(self) -> None:
        """A server with the option `timeout` closes idle connections."""
        self.call("PING")

    def require_primary(self) -> None:
        """A writable replica would accept the keys, and lose them with its next snapshot."""
        if "master_link_status" in self.info("replication"):
            raise Failure(f"{self.connection.address} is a replica; use its primary")

    def require_no_rival(self, name: ClientName | None = None) -> None:
        """Raises Failure while `import --follow` runs, whose copy any other write would spoil.

        In a cluster, it sees only the connections of this node, or of all workers of its machine.
        If the server refuses CLIENT, it prints a remark instead.

        Args:
            name: marks this connection first, and makes every other marked one a rival. Of two
                tools that start together, at least one then sees the other.
        """
        try:
            if name is not None:
                self.call("CLIENT", "SETNAME", name.value)
            own_id = b"id=%d" % as_integer(self.call("CLIENT", "ID"))
            clients = as_bytes(self.call("CLIENT", "LIST")).splitlines()
        except ErrorReply as error:
            print_remark(f"going on without checking for another import or restore: {error}")
            return
        rivals = {ClientName.FOLLOWER: "an import with --follow"}
        if name is not None:
            rivals[ClientName.FILLER] = "another import or restore"
        for fields in map(bytes.split, clients):
            for rival, subject in rivals.items():
                if b"name=" + rival.value in fields and own_id not in fields:
                    raise Failure(
                        f"{subject} is connected ({readable(b' '.join(fields[:2]))})."
                        " Stop it first, or use CLIENT KILL if the machine that ran it is down"
                    )

    def require_current(self) -> None:
        """Raises Failure for a replica without a link."""
        if self.info("replication").get("master_link_status") == "down":
            raise Failure(OUTDATED_REPLICA)

    def count_unassigned_slots(self) -> int:
        """Waits for the cluster map. Returns 0 for a single server.

        If the server refuses CLUSTER INFO, it prints a remark and returns 0.

        Raises:
            Failure: the node is in no cluster. Its SCAN would look like that of an empty one.
        """
        if not self.is_cluster:
            return 0
        self.call("SCAN", 0, "COUNT", 1)  # CLUSTERDOWN while a node starts or joins
        try:
            fields = parse_info(as_bytes(self.call("CLUSTER", "INFO")).decode("utf-8", "replace"))
        except ErrorReply as error:
            print_remark(f"going on without checking that the cluster has all slots: {error}")
            return 0
        if fields.get("meridian_map_epoch") == "0":
            raise Failure(
                f"{self.connection.address} belongs to no cluster, so it has no keys. Name a"
                " member with --server"
            )
        return SLOT_COUNT - int(fields["cluster_slots_assigned"])

    def require_visible_evictions(self, task: str) -> None:
        """Raises Failure if `evicted_keys` could miss some. `task` is named in the message."""
        if self.is_cluster and self.may_evict:
            raise Failure(
                "other nodes or workers may evict keys unnoticed. Set maxmemory-policy to"
                f" noeviction on all nodes for the time of the {task}"
            )

    def evicted_keys(self) -> int:
        """Returns the number of evictions. In a cluster, it counts only those of this node."""
        return int(self.info("stats")["evicted_keys"])

    def used_databases(self) -> list[int]:
        """Returns the numbers of the databases that have keys."""
        if self.is_cluster:
            return [0] if next(self.scan(0), None) else []
        return [int(name.removeprefix("db")) for name in self.info("keyspace")]

    def find_key(self, slots: SlotSet) -> bytes | None:
        """Returns a key of any database that is in one of the slots."""
        for database in [0] if self.is_cluster else self.used_databases():
            self.call("SELECT", database)
            for first, last in slots.ranges:
                cursor = first << 32  # the upper half of a cursor is its slot
                while cursor >> 32 <= last:
                    # A higher count would go on to the next partition, which may have no leader.
                    following, keys = as_list(self.call("SCAN", cursor, "COUNT", 1))
                    for key in map(as_bytes, as_list(keys)):
                        if slot_of(key) in slots:
                            return key
                    cursor = int(as_bytes(following))
                    if not cursor:
                        break
        return None

    def scan(self, database: int) -> Iterator[list[bytes]]:
        """Selects a database, and yields its keys in batches. No key occurs twice."""
        self.call("SELECT", database)
        cursor = b"0"
        while True:
            following, keys = as_list(self.call("SCAN", cursor, "COUNT", _SCAN_COUNT))
            if self.is_cluster:
                self._require_forwarding()  # otherwise SCAN has skipped the keys of other nodes
            if keys:
                yield [as_bytes(key) for key in as_list(keys)]
            if (cursor := as_bytes(following)) == b"0":
                return


@contextmanager
def explained(consequence: str) -> Iterator[None]:
    """Adds to the message of any failure what it means for the data.

    The first SIGTERM or SIGHUP acts as Ctrl-C. Later ones are ignored until the block has ended.
    """
    previous = {number: signal.getsignal(number) for number in _END_SIGNALS}
    try:
        signal.signal(signal.SIGTERM, _interrupt)
        if previous[signal.SIGHUP] != signal.SIG_IGN:  # as under nohup
            signal.signal(signal.SIGHUP, _interrupt)
        yield
    except _FAILURES as error:
        raise Failure(f"{str(error).rstrip('.')}. {consequence}") from error
    except KeyboardInterrupt:
        raise Failure(f"interrupted. {consequence}", 130) from None
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


@contextmanager
def writing_to(path: str) -> Iterator[None]:
    """Names `path` in the message of an OSError, which could otherwise mean the server's disk."""
    try:
        yield
    except OSError as error:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        advice = ". Make room, or choose another disk" if is_full else ""
        raise Failure(f"cannot write {path}: {reason(error)}{advice}") from error


@contextmanager
def cleanup_on_failure(remove: Callable[[], None]) -> Iterator[None]:
    """Calls `remove` if the block fails, and keeps the block's error.

    Must be used inside `explained`, which restores the signal handlers.
    """
    try:
        yield
    except BaseException:
        _ignore_end_signals()
        with suppress(OSError):
            remove()
        raise


def _ignore_end_signals() -> None:
    """Lets a cleanup finish. A closing terminal, `timeout` and systemd may send several."""
    for number in _END_SIGNALS:
        signal.signal(number, lambda *_: None)


def _interrupt(number: int, frame: FrameType | None) -> None:
    """Uses the handler of Ctrl-C, because that of Trio waits for a safe point."""
    _ignore_end_signals()
    handler = signal.getsignal(signal.SIGINT)
    (handler if callable(handler) else signal.default_int_handler)(signal.SIGINT, frame)


def checked(answer: Answer | ErrorReply) -> Answer:
    if isinstance(answer, ErrorReply):
        raise answer
    return answer


def as_bytes(answer: Answer) -> bytes:
    if not isinstance(answer, bytes):
        raise Failure(f"expected a string as reply, got {answer!r}")
    return answer


def as_integer(answer: Answer) -> int:
    if not isinstance(answer, int):
        raise Failure(f"expected a number as reply, got {answer!r}")
    return answer


class Ticker:
    """Limits lines of progress to one per second."""

    def __init__(self, pace: Pace) -> None:
        self._clock = pace.clock
        self._due_at = pace.clock() + 1

    def is_due(self) -> bool:
        if self._clock() < self._due_at:
            return False
        self._due_at = self._clock() + 1
        return True
