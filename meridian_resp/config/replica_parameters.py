"""The rows of the table in `parameters.py` for replication between single servers."""

# The rows are laid out by hand, like lines of a table.
# fmt: off

from collections.abc import Sequence

import attrs

from cluster.identity import HOST_CHARACTERS_MAX
from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.config.parameter import Change, Section, integer, memory, row, switch
from meridian_resp.config.user_parameters import UserParameters
from meridian_resp.config.values import (
    INT64_MAX,
    AddressType,
    SecretType,
    TextType,
    ValueType,
    parse_integer,
)

PORT_MAX = 65535


@attrs.frozen
class Primary:
    host: str
    port: int


class PrimaryType(ValueType[Primary | None]):
    """`HOST PORT`; `no one` or an empty text for none."""

    several = True

    def parse(self, arguments: Sequence[str], current: Primary | None) -> Primary | None:
        if [word.lower() for word in arguments] in ([""], ["no", "one"]):
            return None
        if len(arguments) != 2:
            raise ValueRefusedError("wrong number of arguments")
        host, port = arguments[0], parse_integer(arguments[1])
        if not 0 <= port <= PORT_MAX:
            raise ValueRefusedError("Invalid master port")
        if not is_host(host):
            raise ValueRefusedError("Invalid master host")
        return Primary(host, port)

    def format(self, value: Primary | None) -> str:
        return "" if value is None else f"{value.host} {value.port}"

    def lines(self, value: Primary | None) -> list[list[str]]:
        return [] if value is None else [[value.host, str(value.port)]]

    def overriding_lines(self, value: Primary | None) -> list[list[str]]:
        return self.lines(value) or [["no", "one"]]

    def expectation(self) -> str:
        return "a host and a port, or no one"

    def placeholder(self) -> str:
        return "HOST PORT"


def is_host(text: str) -> bool:
    """Returns whether INFO and a configuration file can show this text as one word."""
    is_plain = all(" " < one <= "~" and one not in "\"'\\" for one in text)
    return is_plain and 0 < len(text) <= HOST_CHARACTERS_MAX


@attrs.define(eq=False, kw_only=True)
class ReplicaParameters(UserParameters):
    replicaof: Primary | None = row(
        "replicaof", PrimaryType(), None, Section.REPLICA,
        "Be a replica of this server, whose data replaces all keys. The command REPLICAOF changes"
        " it at run time.", change=Change.NEVER, aliases=("slaveof",),
    )
    masterauth: bytes = row(
        "masterauth", SecretType(), b"", Section.REPLICA,
        "Password for the primary. In a cluster, it stands for a missing cluster-secret.",
        aliases=("primaryauth",),
    )
    masteruser: str = row(
        "masteruser", TextType("NAME"), "", Section.REPLICA,
        "User for the primary; default if empty.", aliases=("primaryuser",),
    )
    tls_replication: bool = switch(
        "tls-replication", False, Section.REPLICA,
        "Connect to the primary with TLS, with tls-cert-file and tls-ca-cert-file.",
    )
    replica_read_only: bool = switch(
        "replica-read-only", True, Section.REPLICA,
        "A replica refuses the writes of clients.", aliases=("slave-read-only",),
    )
    replica_serve_stale_data: bool = switch(
        "replica-serve-stale-data", True, Section.REPLICA,
        "A replica answers while its link is down. Otherwise it returns MASTERDOWN.",
        aliases=("slave-serve-stale-data",),
    )
    replica_priority: int = integer(
        "replica-priority", 100, 0, (1 << 31) - 1, Section.REPLICA,
        "Sentinel prefers a replica with a lower number, and never promotes one with 0.",
        aliases=("slave-priority",),
    )
    replica_announced: bool = switch(
        "replica-announced", True, Section.REPLICA, "Sentinel names this replica to its clients.",
    )
    replica_announce_ip: str = row(
        "replica-announce-ip", AddressType("ADDRESS"), "", Section.REPLICA,
        "Address that the primary shows for this replica; that of the connection if empty.",
        aliases=("slave-announce-ip",),
    )
    replica_announce_port: int = integer(
        "replica-announce-port", 0, 0, PORT_MAX, Section.REPLICA,
        "Port that the primary shows for this replica; its own if 0.",
        aliases=("slave-announce-port",),
    )
    replica_backlog_max_bytes: int = memory(
        "replica-backlog-max", 4 << 30, 1 << 20, Section.REPLICA,
        "Size of the temporary file for commands of the primary that are not applied yet.",
    )
    replica_promotion_timeout_s: int = integer(
        "replica-promotion-timeout", 5, 0, 3600, Section.REPLICA,
        "Seconds for which REPLICAOF NO ONE applies received commands before it discards them.",
    )
    repl_backlog_size_bytes: int = memory(
        "repl-backlog-size", 16 << 20, 1, Section.REPLICA,
        "Memory for the latest writes, from which a replica continues without a snapshot.",
    )
    repl_backlog_ttl_s: int = integer(
        "repl-backlog-ttl", 3600, 0, INT64_MAX, Section.REPLICA,
        "Seconds for which a primary keeps its backlog after the last replica has left. 0 means"
        " forever.",
    )
