"""Exchanges values with Redis in its RDB encoding, and records with the backup tool."""

from typing import Final

#: Modules of this package that declare commands.
MODULES: Final = ("commands", "migration", "backups", "replication")
