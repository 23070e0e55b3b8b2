"""The rows of the table in `parameters.py` about the processes of a server."""

# The rows are laid out by hand, like lines of a table.
# fmt: off

import attrs

from meridian_resp.config.parameter import Change, Section, integer, path
from meridian_resp.config.replica_parameters import ReplicaParameters


@attrs.define(eq=False, kw_only=True)
class ProcessParameters(ReplicaParameters):
    workers: int = integer(
        "workers", 0, 0, 128, Section.CLUSTER,
        "Run this many nodes of a cluster behind one port, to use that many cores. They divide"
        " maxmemory and the caches among them. With 0 the server is one node.",
        change=Change.NEVER,
    )
    pidfile: str = path(
        "pidfile", "", Section.OBSERVABILITY,
        "File that has the process id while the server runs; none if empty.",
    )

    def share(self, total: int) -> int:
        """Returns this node's part of an amount of memory that workers divide, rounded up."""
        return -(-total // (self.workers or 1))
