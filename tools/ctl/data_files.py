"""Opens files and directories given on the command line for reading."""

import os

from storage.filenames import UNFINISHED, FileKind, parse_name
from storage.os_files import OsFileSystem, path_exists
from tools.ctl.output import Failure


def open_directory(path: str) -> OsFileSystem:
    """Opens a data directory.

    Raises:
        Failure: there is no such directory, or a recovery has not finished building it.
    """
    if not os.path.isdir(path):
        raise Failure(f"{path}: no such directory")
    if path_exists(path, UNFINISHED):
        raise Failure(
            f"{path} is from a `wal restore` that has not finished. Remove it unless that command"
            " is still running, and run the command again"
        )
    return OsFileSystem(path)


def open_file(path: str, kind: FileKind) -> tuple[OsFileSystem, str]:
    """Returns the directory and the name of a file of this kind.

    Raises:
        Failure: there is no such file, or its name is that of another kind.
    """
    directory, name = os.path.split(path)
    if not os.path.isfile(path):
        raise Failure(f"{path}: no such file")
    parsed = parse_name(name)
    if parsed is None or parsed[0] is not kind:
        wanted = {
            FileKind.SEGMENT: "segment_0000000001.wal",
            FileKind.TABLE: "table_0000000001.sst",
        }
        raise Failure(f"{path}: not the name of a {kind.value}, such as {wanted[kind]}")
    return OsFileSystem(directory or "."), name
