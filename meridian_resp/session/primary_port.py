"""What commands know about the primary of a server that is a replica."""

import enum
from typing import TYPE_CHECKING, Protocol

import attrs

if TYPE_CHECKING:
    from meridian_resp.config.replica_parameters import Primary


class LinkState(enum.Enum):
    """The values are the words of ROLE, which shows `sync` for LOADING too."""

    CONNECT = "connect"
    CONNECTING = "connecting"
    HANDSHAKE = "handshake"
    SYNC = "sync"
    LOADING = "loading"
    CONNECTED = "connected"


@attrs.frozen(kw_only=True)
class LinkStatus:
    """Seconds are -1 if they are not known.

    Attributes:
        history, offset: the id of the stream, and how much of it is applied. The id is empty if
            the data is not a copy of a primary.
        silent_s, down_s: since the primary has sent something, and since the link was last up.
        priority: `replica-priority`, or 0 if Sentinel must not promote this replica.
        problem: why the link is down; empty if there was no error.
    """

    primary: Primary
    state: LinkState
    history: str
    offset: int
    received_offset: int
    silent_s: int
    down_s: int
    snapshot_bytes: int
    downloaded_bytes: int
    priority: int
    is_announced: bool
    problem: str

    @property
    def is_up(self) -> bool:
        return self.state is LinkState.CONNECTED


class PrimaryPort(Protocol):
    def prepare_promotion(self) -> None:
        """Raises NotYet until the received commands are applied, or their time is over."""

    def follow(self, primary: Primary | None) -> None:
        """Makes this server a replica, or with None a primary. Raises CommandError."""

    def disconnect(self) -> bool:
        """Closes the link, which then connects again; returns whether it was up."""

    def refusal(self, *, is_write: bool, allows_stale: bool) -> str | None:
        """Returns the error if this server is a replica that must not run such a script."""

    def status(self) -> LinkStatus | None:
        """Returns None if this server is not a replica."""
