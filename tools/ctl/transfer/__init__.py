"""Copies data from and to Redis, as a client of both; see docs/moving-from-redis.md."""
