"""Allows each user three requests in any minute. See rate-limiter.md."""

import os
import sys
import uuid

import redis

LIMIT = 3
WINDOW_MS = 60_000

store = redis.from_url(os.getenv("REDIS_URL", "redis://127.0.0.1:7401"))

sliding_window = store.register_script("""
    local limit, window = tonumber(ARGV[1]), tonumber(ARGV[2])
    local time = redis.call('TIME')
    local now = time[1] * 1000 + math.floor(time[2] / 1000)
    redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now - window)
    if redis.call('ZCARD', KEYS[1]) >= limit then
        return redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2] + window - now
    end
    redis.call('ZADD', KEYS[1], now, ARGV[3])
    redis.call('PEXPIRE', KEYS[1], window)
    return 0
""")


def request(user: str) -> float:
    """Returns 0 if the request is allowed, or else the seconds until the next one is."""
    return sliding_window(keys=[f"rate:{user}"], args=[LIMIT, WINDOW_MS, uuid.uuid4().hex]) / 1000


if __name__ == "__main__":
    for user in sys.argv[1:]:
        wait_s = request(user)
        print(f"{user}: refused, try again in {wait_s:.0f} s" if wait_s else f"{user}: allowed")
