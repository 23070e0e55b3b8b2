"""The versions of the protocol between nodes that this build supports.

One number covers all messages, the entries of all logs, and the cluster map with the effects of
its commands. `ClusterMap.protocol` is the version in use. It rises when all members support a
newer one, and never falls. A node may send or propose something new only when its map has reached
the version that introduced it. See "Versions" in docs/protocols/peer.md.
"""

from typing import Annotated, Final

from msgspec import Meta

PROTOCOL_MIN: Final = 1
PROTOCOL_MAX: Final = 20

Version = Annotated[int, Meta(ge=1, le=255)]
