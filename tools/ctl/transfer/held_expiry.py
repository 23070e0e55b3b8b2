"""Keeps keys from expiring while the commands of a Redis server are followed.

A command arrives later than Redis ran it, during a long import by hours. If its key had expired
here in between, a session that was extended in time would be lost. So, as on a replica of Redis,
only the source decides that a key has expired, and sends DEL. Until following ends, each expiry
is *held*: it is stored `_SHIFT_MS` later. `release` then gives every key its real expiry.
"""

from collections.abc import Iterator
from typing import Final

from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.transfer.rdb import EXPIRING_FIELDS
from tools.ctl.output import Failure, Line, plural
from tools.ctl.transfer.server import Server, Ticker, as_integer, checked

FIELD_EXPIRY: Final = "--follow does not support hashes whose fields expire"

#: About 35,000 years. Held times stay below 2^53, so that Lua compares them exactly.
_SHIFT_MS: Final = 1 << 50
#: Times from the year 4199 on need not be held.
_HELD_TIMES: Final = range(_SHIFT_MS, _SHIFT_MS + (1 << 46))
#: For commands and for options of SET: the unit in milliseconds, and whether it counts from now.
_UNITS: Final = {
    b"EXPIRE": (1000, True), b"PEXPIRE": (1, True), b"EXPIREAT": (1000, False),
    b"PEXPIREAT": (1, False), b"SETEX": (1000, True), b"PSETEX": (1, True),
}  # fmt: skip
_SET_UNITS: Final = {
    b"EX": (1000, True), b"PX": (1, True), b"EXAT": (1000, False), b"PXAT": (1, False),
}  # fmt: skip
#: Commands that may set an expiry which cannot be held, with the reason.
_REFUSED: Final = {
    **dict.fromkeys(
        b"HEXPIRE HPEXPIRE HEXPIREAT HPEXPIREAT HPERSIST HSETEX HGETEX".split(), FIELD_EXPIRY
    ),
    **dict.fromkeys(
        (b"EVAL", b"EVALSHA"),
        "--follow needs the effects of scripts, which Redis sends from version 5 on",
    ),
}
#: Programs may already use the server. An expiry that one of them has just set must stay.
_RELEASE: Final = (
    "if redis.call('pexpiretime', KEYS[1]) == tonumber(ARGV[1]) then"
    " redis.call('pexpireat', KEYS[1], ARGV[2]) end"
)


def held(at_ms: int) -> int:
    """Returns the expiry that is stored instead of this one."""
    if at_ms in _HELD_TIMES:
        raise Failure(f"--follow does not support the expiry {at_ms}")
    shifted = max(at_ms, 0) + _SHIFT_MS
    return shifted if shifted in _HELD_TIMES else at_ms


def with_held_expiry(command: list[bytes], now_ms: int) -> list[bytes]:
    """Rewrites a command whose name is in upper case. Raises Failure if that is not possible.

    Redis before 7.0 sends some times relative to now. Its replicas also apply them on arrival.
    Conditions such as NX and GT are dropped, as Redis sends only commands that have had an effect.
    """

    def time_at(index: int, unit_ms: int, is_relative: bool) -> bytes:
        number = parse_int64(command[index]) if index < len(command) else None
        if number is None:
            raise Failure("its time is not a number")
        return b"%d" % held(number * unit_ms + (now_ms if is_relative else 0))

    name = command[0]
    if name == b"HSETEX" and command[2:4] == [b"KEEPTTL", b"FIELDS"]:
        return [b"HSET", command[1], *command[5:]]  # how Redis 8 sends HINCRBYFLOAT
    if name in _REFUSED:
        raise Failure(_REFUSED[name])
    if name in (b"SETEX", b"PSETEX"):
        return [b"SET", *command[1:2], *command[3:], b"PXAT", time_at(2, *_UNITS[name])]
    if name in _UNITS:
        return [b"PEXPIREAT", *command[1:2], time_at(2, *_UNITS[name])]
    if name in (b"SET", b"MSETEX") and len(command) > 2:
        first = 3 if name == b"SET" else 2 + 2 * (parse_int64(command[1]) or 0)
        # If the option is repeated, the last one counts.
        for at in range(len(command) - 2, first - 1, -1):
            if unit := _SET_UNITS.get(command[at].upper()):
                return [*command[:first], b"PXAT", time_at(at + 1, *unit)]
    if name in (b"RESTORE", b"RESTORE-ASKING") and len(command) > 3:
        if command[3] and command[3][0] in EXPIRING_FIELDS:
            raise Failure(FIELD_EXPIRY)
        is_relative = b"ABSTTL" not in map(bytes.upper, command[4:])
        at_ms = b"0" if parse_int64(command[2]) == 0 else time_at(2, 1, is_relative)
        return [b"RESTORE", command[1], at_ms, *command[3:], b"ABSTTL"]
    return command


def release(server: Server) -> Iterator[Line]:
    """Gives all keys their real expiry, which deletes those that are due. May be repeated."""
    ticker, read, count, before = Ticker(server.pace), 0, 0, -1
    while count > before:  # a scan can miss a key that a client renames
        before = count
        for database in server.used_databases():
            for keys in server.scan(database):
                count += _release_keys(server, keys)
                read += len(keys)
                if ticker.is_due():
                    data = {"event": "progress", "phase": "release"}
                    text = f"restoring expiry times: {count} restored, {read} keys read"
                    yield Line(text, {**data, "keys": count}, is_progress=True)
    text = f"restored the expiry times of {plural(count, 'key')}"
    yield Line(text, {"event": "released", "keys": count})


def _release_keys(server: Server, keys: list[bytes]) -> int:
    answers = server.repeat([("PEXPIRETIME", key) for key in keys])
    requests = [
        ("EVAL", _RELEASE, 1, key, at_ms, at_ms - _SHIFT_MS)
        for key, answer in zip(keys, answers, strict=True)
        if (at_ms := as_integer(checked(answer))) in _HELD_TIMES
    ]
    return len([checked(answer) for answer in server.repeat(requests)])
