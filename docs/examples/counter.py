"""Counts to 1000 in a local cluster, and kills the counter's leader halfway. See counter.md."""

import os
import signal
import sys
import time
import uuid

import redis

KEY = f"counter:{uuid.uuid4()}"

# After an error, the client cannot know whether its increment was made. So it numbers its
# increments, and the script ignores a number that it has already seen from this client.
INCREMENT_ONCE = """
    if tonumber(redis.call('HGET', KEYS[1], ARGV[1]) or 0) < tonumber(ARGV[2]) then
        redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
        redis.call('HINCRBY', KEYS[1], 'count', 1)
    end
    return tonumber(redis.call('HGET', KEYS[1], 'count'))
"""


def increment(nodes: list[redis.Redis], client: str, number: int) -> int:
    """Tries the nodes in turn, for up to 30 seconds; returns the count."""
    deadline = time.monotonic() + 30
    while True:
        try:
            return nodes[0].eval(INCREMENT_ONCE, 1, KEY, client, number)
        except redis.RedisError:
            if time.monotonic() > deadline:
                raise
            nodes.append(nodes.pop(0))
            time.sleep(0.05)


def kill_leader(node: redis.Redis) -> None:
    slot = node.execute_command("CLUSTER", "KEYSLOT", KEY)
    for first, last, (_, port, *_), *_ in node.execute_command("CLUSTER", "SLOTS"):
        if first <= slot <= last:
            os.kill(connect(port).info("server")["process_id"], signal.SIGKILL)
            print(f"killed the leader of the counter, on port {port}")


def connect(port: int | str) -> redis.Redis:
    return redis.from_url(f"redis://127.0.0.1:{port}", socket_timeout=5)


if __name__ == "__main__":
    nodes = [connect(port) for port in sys.argv[1:]] or sys.exit("usage: counter.py PORT...")
    longest_s = 0.0
    for number in range(1, 1001):
        began = time.monotonic()
        count = increment(nodes, "client:1", number)
        longest_s = max(longest_s, time.monotonic() - began)
        if number % 250 == 0:
            print(f"{number} increments, the counter is {count}")
        if number == 500:
            kill_leader(nodes[0])
    print(f"the slowest increment took {longest_s:.2f} s")
