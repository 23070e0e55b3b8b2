"""The code of function libraries in the cluster map.

A library is an entry of `ClusterMap.settings`, so that a map without libraries has the same bytes
as in protocol version 1. The key of the entry contains a space. `SetSetting` rejects such keys, so
a setting cannot overwrite a library.

From protocol version 7 on, an entry whose name begins with `INDEX_PREFIX` is the definition of a
search index. The name of a library has no space, so the two cannot be confused.
"""

import hashlib
from collections.abc import Mapping

from msgspec.structs import replace

from cluster.encoding import encode
from cluster.metadata.commands import ChangeLibraries
from cluster.metadata.rejection import require
from cluster.metadata.values import STARTS_PREFIX, ClusterMap

#: Limit for the code of all libraries. Nodes save and send the map as a whole.
CODE_BYTES_MAX = 1 << 20
#: The first protocol version with `ChangeLibraries`.
PROTOCOL = 2
INDEX_PREFIX = "index "
INDEXES_PROTOCOL = 7
OUTDATED = "another client has changed the libraries at the same time"
_PREFIX = "library "


def libraries_of(current: ClusterMap) -> dict[str, bytes]:
    """Returns the code of each library by name."""
    return {
        name.removeprefix(_PREFIX): code.encode("latin-1", "replace")
        for name, code in current.settings.items()
        if name.startswith(_PREFIX)
    }


def settings_of(current: ClusterMap) -> dict[str, str]:
    """Returns the settings without the libraries and the earlier starts of members."""
    hidden = (_PREFIX, STARTS_PREFIX)
    return {name: text for name, text in current.settings.items() if not name.startswith(hidden)}


def command_for(before: Mapping[str, bytes], after: Mapping[str, bytes]) -> ChangeLibraries:
    changes = {
        name: after.get(name, b"")
        for name in sorted({*before, *after})
        if before.get(name) != after.get(name)
    }
    return ChangeLibraries(_digest(before), changes)


def change_libraries(current: ClusterMap, command: ChangeLibraries) -> ClusterMap:
    before = libraries_of(current)
    require(_digest(before) == command.digest, OUTDATED)
    after = {**before, **command.changes}
    require(sum(map(len, after.values())) <= CODE_BYTES_MAX, "the libraries are too large")
    entries = {_PREFIX + name: code.decode("latin-1") for name, code in after.items() if code}
    others = {n: text for n, text in current.settings.items() if not n.startswith(_PREFIX)}
    return replace(current, settings=others | entries)


def _digest(libraries: Mapping[str, bytes]) -> bytes:
    return hashlib.sha256(encode(sorted(libraries.items()))).digest()
