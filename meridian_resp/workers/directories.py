"""The data directory of a server with workers. No start may hide keys.

    worker-1/          the data directory of a node
    worker-1.member    an empty file: the directory has been in use, so it must exist
    worker-4.retired   replaces it when the worker has left the cluster and has no keys
    worker-4/RETIRED   exists from then on too; an older copy of the directory lacks it

Only the main process changes the markers.
"""

import os
import re
from pathlib import Path
from typing import Final

from cluster.identity import NodeId
from cluster.journal.identity_file import DISPLAY_NAME, decode_identity
from meridian_resp.config.workers import NAME_PREFIX, worker_name
from storage.errors import StorageError
from storage.filenames import CURRENT, FileKind, parse_name
from storage.os_files import OsFileSystem, names_in, path_exists

_MEMBER: Final = ".member"
_RETIRED: Final = ".retired"
_RETIRED_INSIDE: Final = "RETIRED"
_NAME: Final = re.compile(rf"{NAME_PREFIX}([1-9][0-9]{{0,8}})(\.member|\.retired|)")
_DATA_KINDS: Final = (FileKind.CURRENT, FileKind.MANIFEST, FileKind.SEGMENT, FileKind.TABLE)


def workers_in(directory: str) -> list[int]:
    """Returns the numbers of the workers that may have keys in this directory."""
    numbers = {int(found[1]) for found in map(_NAME.fullmatch, names_in(directory)) if found}
    return sorted(number for number in numbers if not has_retired(directory, number))


def has_retired(directory: str, number: int) -> bool:
    """Returns whether a worker has left the cluster, and no older copy has replaced its data."""
    path = os.path.join(directory, worker_name(number))
    if not path_exists(path + _RETIRED):
        return False
    return not path_exists(path, CURRENT) or path_exists(path, _RETIRED_INSIDE)


def require_no_workers(directory: str) -> None:
    """Raises OSError if a server without workers would miss the keys in this directory."""
    if numbers := workers_in(directory):
        raise OSError(
            f"{os.path.abspath(directory)} contains the data of workers, so all keys would be"
            f" missing. Start with --workers {numbers[-1]}, or choose another directory"
        )


def require_complete(directory: str, count: int) -> None:
    """Raises OSError if this number of workers would miss keys of the directory."""
    path = os.path.abspath(directory)
    parsed = filter(None, map(parse_name, os.listdir(directory)))
    if any(kind in _DATA_KINDS for kind, _ in parsed):
        raise OSError(
            f"{path} contains the data of a server without workers, so all keys would be missing."
            f" Start without workers. Or create a new directory, move this one into it as"
            f" {worker_name(1)}, and start with the new directory. See docs/workers.md"
        )
    numbers = workers_in(directory)
    for number in numbers:
        require_present(directory, number)
    _require_no_copy(directory, numbers)
    if numbers and numbers[-1] > count:
        raise OSError(
            f"{path} contains the data of {numbers[-1]} workers, so keys would be missing with"
            f" {count}. Start with --workers {numbers[-1]}. To use fewer, run `meridian-ctl"
            " decommission` for the last ones first. For a worker that was removed while it was"
            " down, see docs/workers.md"
        )


def _require_no_copy(directory: str, numbers: list[int]) -> None:
    """Two workers with one node id would each serve their own keys."""
    first_with: dict[NodeId, int] = {}
    for number in numbers:
        path = Path(directory, worker_name(number)).absolute()
        try:
            node = decode_identity((path / DISPLAY_NAME).read_bytes()).node
        except OSError, StorageError:
            continue  # the worker is new, or reports the problem itself
        if (first := first_with.setdefault(node, number)) != number:
            raise OSError(
                f"{path} has the same node id as {worker_name(first)}, so one is a copy. Remove"
                " the copy. A new worker starts without a directory, and then gets its keys"
            )


def require_present(directory: str, number: int) -> None:
    """Raises OSError if a worker has lost its directory."""
    path = os.path.abspath(os.path.join(directory, worker_name(number)))
    is_present = all(path_exists(path, name) for name in (CURRENT, DISPLAY_NAME))
    if not is_present and path_exists(path + _MEMBER):
        raise OSError(
            f"the data in {path} is missing. Restore that directory. If it is lost, remove it and"
            f" the file {path}{_MEMBER}, and continue with Lost disks in docs/cluster.md"
        )


def mark(directory: str, number: int, *, is_retired: bool) -> None:
    """Durably records whether a worker's directory is needed. Raises OSError."""
    files, name = OsFileSystem(directory), worker_name(number)
    if path_exists(directory, name, _RETIRED_INSIDE) != is_retired:
        own = OsFileSystem(os.path.join(directory, name))
        if is_retired:
            own.create(_RETIRED_INSIDE).close()
        else:
            own.unlink(_RETIRED_INSIDE)
        own.sync_dir()
    new, old = (_RETIRED, _MEMBER) if is_retired else (_MEMBER, _RETIRED)
    if files.exists(name + old):
        files.rename(name + old, name + new)
    elif not files.exists(name + new):
        files.create(name + new).close()
    else:
        return
    files.sync_dir()
