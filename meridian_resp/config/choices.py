"""The allowed words of some options.

Error messages list them in this order. For options of Redis it is the order of Redis, because
clients compare the text.
"""

import enum


class AppendFsync(enum.StrEnum):
    """When the log is fsynced."""

    EVERYSEC = "everysec"
    ALWAYS = "always"
    NO = "no"


class LogLevel(enum.StrEnum):
    """How much is logged; the first level logs the most."""

    DEBUG = "debug"
    VERBOSE = "verbose"
    NOTICE = "notice"
    WARNING = "warning"


class Supervision(enum.StrEnum):
    """Which service manager gets the message that the server is ready."""

    UPSTART = "upstart"
    SYSTEMD = "systemd"
    AUTO = "auto"
    NO = "no"


class EvictionPolicy(enum.StrEnum):
    """Which keys are deleted when `maxmemory` is reached."""

    VOLATILE_LRU = "volatile-lru"
    VOLATILE_LFU = "volatile-lfu"
    VOLATILE_RANDOM = "volatile-random"
    VOLATILE_TTL = "volatile-ttl"
    ALLKEYS_LRU = "allkeys-lru"
    ALLKEYS_LFU = "allkeys-lfu"
    ALLKEYS_RANDOM = "allkeys-random"
    NOEVICTION = "noeviction"


class Permission(enum.StrEnum):
    """Which clients may use a dangerous command: none, all, or those on this machine."""

    NO = "no"
    YES = "yes"
    LOCAL = "local"


class ClientCertificates(enum.StrEnum):
    """Whether TLS clients must show a certificate. An optional one is verified, too."""

    NO = "no"
    YES = "yes"
    OPTIONAL = "optional"


class NewChannels(enum.StrEnum):
    """Which channels a new user may use."""

    ALL = "allchannels"
    NONE = "resetchannels"


class ConsistencyLevel(enum.StrEnum):
    """What a request waits for before its reply is sent."""

    ONE = "ONE"
    QUORUM = "QUORUM"
    ALL = "ALL"
    LOCAL_QUORUM = "LOCAL_QUORUM"
    LINEARIZABLE = "LINEARIZABLE"


class CompactionStyle(enum.StrEnum):
    """How tables are merged."""

    LEVELED = "leveled"
    TIERED = "tiered"


class Compression(enum.StrEnum):
    """How table blocks are compressed."""

    NONE = "none"
    ZSTD = "zstd"
