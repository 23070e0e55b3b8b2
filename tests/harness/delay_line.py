"""Joins the two bridges of a hub with a delay: `python -m tests.harness.delay_line SECONDS`.

It runs in the hub's namespace, and passes Ethernet frames between two TAP devices. So TCP and
gossip see a real round trip, also on kernels without netem.
"""

import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from contextlib import suppress

_TUNSETIFF = 0x400454CA
_TAP_WITHOUT_HEADER = 0x1002
_FRAMES_MAX = 50_000


def open_tap(bridge: str) -> int:
    name, tap = f"to-{bridge}", os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH", name.encode(), _TAP_WITHOUT_HEADER))
    words = ["ip", "link", "set", name, "master", bridge, "txqueuelen", "10000", "up"]
    subprocess.run(words, check=True)
    return tap


def main(delay_s: float) -> None:
    one, other = open_tap("first"), open_tap("second")
    frames: deque[tuple[float, int, bytes]] = deque(maxlen=_FRAMES_MAX)
    print("ready", flush=True)
    while True:
        timeout = max(0.0, frames[0][0] - time.monotonic()) if frames else None
        for tap in select.select([one, other], [], [], timeout)[0]:
            due, target = time.monotonic() + delay_s, other if tap == one else one
            with suppress(BlockingIOError):
                for _ in range(64):
                    frames.append((due, target, os.read(tap, 2048)))
        while frames and frames[0][0] <= time.monotonic():
            _, target, frame = frames.popleft()
            os.write(target, frame)


if __name__ == "__main__":
    main(float(sys.argv[1]))
