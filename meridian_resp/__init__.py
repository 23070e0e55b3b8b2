"""The Redis-compatible server: protocol, commands, keyspace, server and application."""

__version__ = "0.1.0"

#: INFO and HELLO return this version, and clients choose their commands by it. Clients take 8 to
#: mean that JSON and search exist.
REDIS_VERSION = "7.4.0"
