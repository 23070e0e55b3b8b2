"""Ranks players by their best score. See leaderboard.md."""

import os
import sys

import redis

BOARD = "leaderboard"

store = redis.from_url(os.getenv("REDIS_URL", "redis://127.0.0.1:7401"), decode_responses=True)


def record(player: str, score: int) -> int:
    """Keeps the score if it is the player's best; returns the player's place."""
    transaction = store.pipeline().zadd(BOARD, {player: score}, gt=True).zrevrank(BOARD, player)
    return transaction.execute()[1] + 1


if __name__ == "__main__":
    for result in sys.argv[1:]:
        player, score = result.split("=")
        print(f"{player} is in place {record(player, int(score))}")
    for place, (player, best) in enumerate(store.zrevrange(BOARD, 0, 2, withscores=True), 1):
        print(f"{place}. {player} {best:.0f}")
