"""A real ext4 file system in an image file, which can fail and lose its unsynced writes."""

import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from attrs import frozen

from tests.harness.cluster_processes import wait_until

#: EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH of linux/ext4.h.
_SHUT_DOWN, _WITHOUT_FLUSH = 0x8004587D, 2


@frozen
class Volume:
    image: Path
    directory: Path

    def fail(self) -> None:
        """Stops all writes to the image. Until `remount`, system calls on the volume fail."""
        assert self.directory.is_mount(), "this would stop the file system of the machine"
        descriptor = os.open(self.directory, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _SHUT_DOWN, struct.pack("I", _WITHOUT_FLUSH))
        finally:
            os.close(descriptor)

    def remount(self) -> None:
        """Waits until no process uses the volume, then unmounts and mounts it."""
        wait_until(lambda: not _run("umount", self.directory), 30, "the volume is unmounted")
        # A mount namespace that another test has created meanwhile keeps the old mount alive.
        old = self.image.rename(self.image.with_suffix(".old"))
        subprocess.run(["cp", "--sparse=always", old, self.image], check=True)
        old.unlink()
        subprocess.run(["mount", "-o", "loop", self.image, self.directory], check=True)


@contextmanager
def volume_at(directory: Path) -> Iterator[Volume]:
    """Mounts a new volume, or skips the test if this machine does not allow that."""
    image = directory.with_suffix(".image")
    directory.mkdir()
    with image.open("wb") as file:
        file.truncate(1 << 30)
    try:
        if error := _run("mkfs.ext4", "-q", image) or _run(
            "mount", "-o", "loop", image, directory
        ):
            pytest.skip(f"needs root, mkfs.ext4 and a loop device: {error}")
        yield Volume(image, directory)
    finally:
        _run("umount", "--lazy", directory)
        image.unlink()


def _run(*command: str | Path) -> str:
    """Returns the error of a command; empty if it succeeds."""
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False)
    except OSError as error:
        return str(error)
    return f"exit code {result.returncode}: {result.stderr}" if result.returncode else ""
