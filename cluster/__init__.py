"""The cluster: membership, the cluster map, and replication. It does not depend on Redis.

Start with `metadata.values` (the cluster map), `control_plane` (the protocols of one node, without
I/O), `node` (their I/O) and `replication` (the logs of the partitions).
"""

from cluster.errors import ClusterError, OptionError

__all__ = ["ClusterError", "OptionError"]
