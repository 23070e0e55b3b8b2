"""Flush and compaction, which run in worker processes on immutable files."""
