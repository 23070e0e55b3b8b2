"""The interface from the control plane to the data of its node; the server implements it."""

from __future__ import annotations

from typing import Protocol

from cluster.reports import NodeReport


class DataPort(Protocol):
    """The data of this node. Calls must not block."""

    def key_count(self) -> int:
        """Return the number of keys in all copies on this node."""

    def report(self) -> NodeReport:
        """Return the current state of the partitions on this node."""
