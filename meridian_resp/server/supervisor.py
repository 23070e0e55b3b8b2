"""Messages to the service manager that started the process, as defined in sd_notify(3).

systemd passes the address of a datagram socket in NOTIFY_SOCKET to units with `Type=notify`. The
unit is started when READY=1 arrives, and `systemctl status` shows STATUS.
"""

import logging
import socket
import time
from collections.abc import Mapping
from typing import Final

from meridian_resp.config.choices import Supervision

logger = logging.getLogger(__name__)

ADDRESS_VARIABLE: Final = "NOTIFY_SOCKET"
#: A message that the service manager does not take within this time is dropped.
_SEND_TIMEOUT_S: Final = 1.0


class Supervisor:
    """The service manager. Without an address, all messages are dropped."""

    def __init__(self, address: str = "") -> None:
        # A leading @ stands for the NUL byte of abstract socket addresses on Linux.
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._is_ready = False

    def ready(self, status: str) -> None:
        """Reports that clients are served."""
        self._is_ready = True
        self._send("READY=1", f"STATUS={status}")

    def reloading(self) -> None:
        """Reports the start of a reload; `reloaded` must follow. systemd checks the time."""
        if self._is_ready:
            monotonic_us = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
            self._send("RELOADING=1", f"MONOTONIC_USEC={monotonic_us}")

    def reloaded(self) -> None:
        """Reports the end of the reload, unless the server is starting or stopping."""
        if self._is_ready:
            self._send("READY=1")

    def stopping(self, status: str) -> None:
        """Reports that the process is about to end."""
        self._is_ready = False
        self._send("STOPPING=1", f"STATUS={status}")

    def status(self, status: str) -> None:
        """Describes the state of the server in one line."""
        self._send(f"STATUS={status}")

    def _send(self, *fields: str) -> None:
        if not self._address:
            return
        message = "\n".join([field.replace("\n", " ") for field in fields]).encode()
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(_SEND_TIMEOUT_S)
                sender.sendto(message, self._address)
        except OSError as failure:
            shown = self._address.replace("\0", "@")
            logger.warning("cannot send messages to %s=%s: %s", ADDRESS_VARIABLE, shown, failure)


def find_supervisor(supervised: Supervision, environment: Mapping[str, str]) -> Supervisor:
    """Returns the service manager defined by `supervised` and the environment."""
    address = environment.get(ADDRESS_VARIABLE, "")
    if supervised is Supervision.SYSTEMD and not address:
        logger.warning(
            "supervised is systemd, but %s is not set: the unit needs Type=notify",
            ADDRESS_VARIABLE,
        )
    return Supervisor("" if supervised is Supervision.NO else address)
