"""A queue that loses no job when a worker crashes. See job-queue.md."""

import argparse
import os

import redis

# The tag in braces puts all lists into one slot, as BLMOVE requires in a cluster.
WAITING = "{jobs}:waiting"
IDLE_SECONDS = 0.5

store = redis.from_url(os.getenv("REDIS_URL", "redis://127.0.0.1:7401"), decode_responses=True)


def work(worker: str, crash_in: str | None) -> None:
    """Does the job that this worker left unfinished, if any, and then the waiting ones."""
    taken = f"{{jobs}}:taken:{worker}"
    while job := store.lindex(taken, 0) or store.blmove(WAITING, taken, IDLE_SECONDS):
        if job == crash_in:
            print(f"{worker} crashes in {job}")
            return
        print(f"{worker} has done {job}")
        store.lrem(taken, 1, job)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--add", nargs="+", metavar="JOB")
    parser.add_argument("--worker", metavar="NAME")
    parser.add_argument("--crash-in", metavar="JOB")
    options = parser.parse_args()
    if options.add:
        print(store.rpush(WAITING, *options.add), "jobs are waiting")
    if options.worker:
        work(options.worker, options.crash_in)
