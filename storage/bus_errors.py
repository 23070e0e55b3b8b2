"""Handles unreadable pages of mapped files, so that they cause errors and do not end the process.

If the kernel cannot read a page of a mapped file, because of a disk error or because the file was
truncated, it sends SIGBUS to the thread that accesses the page. Importing this module installs a
handler that replaces the page with zeros, so that the thread continues. The checksum of the data
then fails, and the command returns an error that names the file.

This is safe for tables, since checksums cover all their bytes, and for log segments that are being
flushed, since the end of their records is known. In a segment that point-in-time recovery reads,
the durable mark shows missing records. For any other file, SIGBUS ends the process as usual. The
runtimes of Java and Go handle SIGBUS in a similar way.

The handler is a Python function. This is safe, because SIGBUS is synchronous: the thread is
copying from the map and holds the interpreter lock, so the handler is an ordinary call from C to
Python.

Checking before each read whether the pages are cached was rejected, since the file may be
truncated between the check and the read. It is also slower (us per block of 4 KB in the page
cache, 2026-12-17):

    copy from the map                                 0.7
    pread                                             1.1
    preadv with RWF_NOWAIT, then copy from the map    1.5
    mincore, then copy from the map                   3.8
"""

import ctypes
import re
import signal
from mmap import MAP_ANONYMOUS, MAP_PRIVATE, PAGESIZE, PROT_READ
from typing import Final

_MAP_FIXED: Final = 0x10
_SA_SIGINFO: Final = 4
_SIGSET_BYTES: Final = 128
_BUS_ADRERR: Final = 2  # the page cannot be read; other codes mean damaged memory
# A line of /proc/self/maps: first address, end, permissions, offset, device, inode, path.
_MAPPING: Final = re.compile(rb"([0-9a-f]+)-([0-9a-f]+) \S+ \S+ \S+ \d+ *(.*)")
_OUR_PATH: Final = re.compile(
    rb"/.*/(?:table_\d+\.sst|segment_\d+\.wal(?:\.tmp)?)(?: \(deleted\))?"
)


class _SignalInfo(ctypes.Structure):
    """The beginning of `siginfo_t`."""

    _fields_ = (
        ("number", ctypes.c_int),
        ("error", ctypes.c_int),
        ("code", ctypes.c_int),
        ("address", ctypes.c_void_p),
    )


_Handler = ctypes.CFUNCTYPE(None, ctypes.c_int, ctypes.POINTER(_SignalInfo), ctypes.c_void_p)


class _Action(ctypes.Structure):
    """`struct sigaction`."""

    _fields_ = (
        ("handler", _Handler),
        ("mask", ctypes.c_ubyte * _SIGSET_BYTES),
        ("flags", ctypes.c_int),
        ("restorer", ctypes.c_void_p),
    )


_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_void_p
_libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long)
_former = _Action()


def _replace_page(number: int, info: ctypes._Pointer[_SignalInfo], context: int | None) -> None:
    """Replaces the page with zeros. If this is impossible, SIGBUS ends the process."""
    try:
        page = info.contents.address // PAGESIZE * PAGESIZE
        path = _path_at(page) if info.contents.code == _BUS_ADRERR else None
        if path == b"":
            return  # another thread has already replaced it
        if path is not None and _OUR_PATH.fullmatch(path):
            flags = MAP_PRIVATE | MAP_ANONYMOUS | _MAP_FIXED
            if _libc.mmap(page, PAGESIZE, PROT_READ, flags, -1, 0) == page:
                return
    except BaseException:
        pass  # the signal would repeat forever if this handler stayed installed
    _libc.sigaction(number, ctypes.byref(_former), None)


def _path_at(address: int) -> bytes | None:
    """Returns the path of the file mapped at an address; empty for anonymous memory."""
    with open("/proc/self/maps", "rb") as maps:
        for line in maps:
            found = _MAPPING.match(line)
            if found and int(found[1], 16) <= address < int(found[2], 16):
                return found[3]
    return None


_action = _Action(_Handler(_replace_page), (ctypes.c_ubyte * _SIGSET_BYTES)(), _SA_SIGINFO, None)
_libc.sigaction(signal.SIGBUS, ctypes.byref(_action), ctypes.byref(_former))
