import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.session.slow_log import (
    ARGUMENT_BYTES_MAX,
    ARGUMENTS_MAX,
    SlowLog,
    cut_arguments,
    redacted,
)


def filled(count: int, entries_max: int = 128) -> SlowLog:
    """A log to which commands were added at the seconds 0, 1, 2, ..."""
    log = SlowLog(entries_max=entries_max)
    for number in range(count):
        log.add(number, 10 * number, [b"get", b"%d" % number], "1.2.3.4:5", b"joe")
    return log


def test_newest_first_and_bounded() -> None:
    log = filled(5, entries_max=3)
    assert [entry.identifier for entry in log] == [4, 3, 2]
    assert [entry.identifier for entry in log.newest(2)] == [4, 3]
    assert [entry.identifier for entry in log.newest(-1)] == [4, 3, 2]
    assert log.newest(0) == []
    assert (len(log), log.total) == (3, 5)
    newest = log.newest(1)[0]
    assert (newest.at_s, newest.duration_usec, newest.arguments) == (4, 40, (b"get", b"4"))
    assert (newest.address, newest.client_name) == ("1.2.3.4:5", b"joe")


def test_clearing_keeps_the_count() -> None:
    log = filled(2)
    log.clear()
    assert len(log) == 0
    log.add(9, 1, [b"ping"], "", b"")
    assert log.newest(1)[0].identifier == 2


def test_resizing_keeps_the_newest() -> None:
    log = filled(5)
    log.resize(2)
    assert [entry.identifier for entry in log] == [4, 3]
    log.resize(0)
    log.add(1, 1, [b"ping"], "", b"")
    assert len(log) == 0


def test_long_commands_are_cut_as_redis_cuts_them() -> None:
    cut = cut_arguments([b"a" * 130] + [b"b"] * 40)
    assert cut[0] == b"a" * 128 + b"... (2 more bytes)"
    assert cut[31] == b"... (10 more arguments)"
    assert len(cut) == 32
    exact = [b"c" * ARGUMENT_BYTES_MAX] * ARGUMENTS_MAX
    assert cut_arguments(exact) == exact


@given(st.lists(st.binary(max_size=300), max_size=60))
def test_an_entry_is_always_small(arguments: list[bytes]) -> None:
    cut = cut_arguments(arguments)
    assert len(cut) <= ARGUMENTS_MAX
    assert all(len(argument) < ARGUMENT_BYTES_MAX + 40 for argument in cut)
    assert len(cut) == min(len(arguments), ARGUMENTS_MAX)


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("get auth", "get auth"),
        ("AUTH secret", "AUTH (redacted)"),
        ("auth user secret", "auth (redacted) (redacted)"),
        ("auth", "auth"),
        ("hello 3", "hello 3"),
        ("hello 3 auth u p setname n", "hello 3 auth (redacted) (redacted) setname n"),
        ("hello 3 setname auth auth u p", "hello 3 setname auth auth (redacted) (redacted)"),
        ("hello 3 auth u", "hello 3 auth (redacted)"),
        ("hello 3 setname auth u p", "hello 3 setname auth (redacted) (redacted)"),
        ("hello 3 u p", "hello 3 (redacted) (redacted)"),
        ("hello auth u p", "hello auth (redacted) (redacted)"),
        (
            "command getkeys migrate h 1 k 0 9 auth p",
            "command getkeys migrate" + 7 * " (redacted)",
        ),
        ("command getkeysandflags auth p", "command getkeysandflags auth (redacted)"),
        ("command getkeys get auth", "command getkeys get auth"),
        ("command getkeys", "command getkeys"),
        ("acl dryrun u auth p", "acl dryrun u auth (redacted)"),
        ("command getkeys " * 3 + "auth p", "command getkeys " * 3 + "auth (redacted)"),
        ("acl dryrun u consistency auth p", "acl dryrun u consistency auth (redacted)"),
        ("acl dryrun auth p", "acl dryrun auth (redacted)"),
        ("acl dryrun hello acl setuser u >p", "acl dryrun hello" + 4 * " (redacted)"),
        ("acl dryrun u set k v", "acl dryrun u set k v"),
        ("acl dryrun u", "acl dryrun u"),
        ("config set requirepass x hz 10", "config set requirepass (redacted) hz 10"),
        ("CONFIG SET hz 10 MasterAuth x", "CONFIG SET hz 10 MasterAuth (redacted)"),
        ("config set primaryauth x", "config set primaryauth (redacted)"),
        ("config set hz requirepass x", "config set hz requirepass (redacted)"),
        ("config set requirepass x y", "config set requirepass (redacted) (redacted)"),
        ("config set requirepass x y z", "config set requirepass" + 3 * " (redacted)"),
        (
            "config set requirepass any port in a storm",
            "config set requirepass" + 5 * " (redacted)",
        ),
        ("config get requirepass", "config get requirepass"),
        ("config set cluster-secret x", "config set cluster-secret (redacted)"),
        ("consistency quorom auth a b", "consistency quorom auth (redacted) (redacted)"),
        ("consistency set one", "consistency set one"),
        ("consistency auth p", "consistency auth (redacted)"),
        ("consistency AUTH u p", "consistency AUTH (redacted) (redacted)"),
        ("migrate h 1 k 0 auth p", "migrate h 1 k 0 auth (redacted)"),
        ("migrate h 1 k AUTH2 u p", "migrate h 1 k AUTH2 (redacted) (redacted)"),
        ("migrate h 1 k 0 9 auth u p", "migrate h 1 k 0 9 auth (redacted) (redacted)"),
        ("migrate h 1 auth 0 9 auth p copy", "migrate h 1 auth 0 9 auth (redacted) copy"),
        ("migrate h 1 k 0 copy", "migrate h 1 k 0 copy"),
        ("config set requirepass", "config set requirepass"),
        ("configuration set requirepass x", "configuration set requirepass x"),
    ],
)
def test_secrets_are_replaced_and_nothing_else(command: str, shown: str) -> None:
    words = command.encode().split()
    kept = list(words)
    assert redacted(words, bytes.upper) == shown.encode().split()
    assert words == kept
