"""Backups of running servers: their files, fetching them, and restoring them."""
