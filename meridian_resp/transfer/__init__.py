"""Exchanges values with Redis in its RDB encoding, and records with the backup tool."""

from __future__ import annotations

from typing import Final

#: Modules of this package that declare commands.
MODULES: Final = ("commands", "migration", "backups", "replication")
