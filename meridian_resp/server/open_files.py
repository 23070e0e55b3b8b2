"""Divides the limit of open files between storage and clients.

Each client needs a descriptor, and so does each table, because a memory map of Python keeps one.
Storage comes first: without a free descriptor it can neither flush nor begin a log segment.
"""

import logging
import resource
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.config.settings import Settings

logger = logging.getLogger(__name__)

#: For new tables, log segments, worker processes, listeners and links to other nodes.
_DESCRIPTORS_RESERVED: Final = 512
#: Accepted under any limit, so that an operator can still connect.
_CLIENTS_MIN: Final = 32


def raise_open_files_limit() -> None:
    """Raises the soft limit to the hard limit, since the number of tables grows with the data."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):  # a sandbox may forbid it; `ClientLimit` then warns
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


class ClientLimit:
    """`maxclients`, or less if the limit of open files requires that.

    It also makes CONFIG SET refuse a `maxclients` that is not possible.
    """

    def __init__(
        self, settings: Settings, open_files_max: Callable[[], int], open_tables: Callable[[], int]
    ) -> None:
        self._settings = settings
        self._open_files_max = open_files_max
        self._open_tables = open_tables
        self._has_refused = False
        settings.on_change("maxclients", self._check_change)
        if self.clients_max() < settings.maxclients:
            logger.warning("%s", self._shortage())

    def clients_max(self) -> int:
        left = self._open_files_max() - self._open_tables() - _DESCRIPTORS_RESERVED
        return min(self._settings.maxclients, max(left, _CLIENTS_MIN))

    def admits(self, connected: int) -> bool:
        """Returns whether another client may connect. Logs the first refusal for lack of files."""
        if connected < self.clients_max():
            return True
        if connected < self._settings.maxclients and not self._has_refused:
            self._has_refused = True
            logger.warning("Clients are refused. %s", self._shortage())
        return False

    def _check_change(self) -> None:
        if (possible := self.clients_max()) < self._settings.maxclients:
            raise ValueRefusedError(
                "The operating system is not able to handle the specified number of clients, try"
                f" with {possible}"
            )

    def _shortage(self) -> str:
        return (
            f"maxclients is {self._settings.maxclients}, but the limit of {self._open_files_max()}"
            f" open files allows {self.clients_max()} beside {self._open_tables()} tables:"
            " raise it (ulimit -n, or LimitNOFILE in systemd)"
        )
