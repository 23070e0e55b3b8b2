"""Commands that belong to no data type, and what the commands of all types share."""

from typing import Final

#: Modules of this package that declare commands.
MODULES: Final = (
    "keys",
    "expiry",
    "keyspace",
    "object_inspection",
    "transactions",
    "pubsub",
    "consistency",
    "client",
    "client_control",
    "tracking",
    "connection",
    "cluster.cluster",
    "cluster.changes",
    "cluster.connection",
    "cluster.meridian",
    "cluster.meridian_changes",
    "server.access",
    "server.configuration",
    "server.debug",
    "server.information",
    "server.introspection",
    "server.latency",
    "server.memory",
    "server.modules",
    "server.monitor",
    "server.persistence",
    "server.server",
    "server.slow_log",
)
