"""The live settings: CONFIG GET and SET, hooks and origins."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.config.choices import AppendFsync, LogLevel
from meridian_resp.config.errors import (
    ChangeError,
    RefusedChangeError,
    UnknownParameterError,
    ValueRefusedError,
)
from meridian_resp.config.loading import load
from meridian_resp.config.parameter import Change
from meridian_resp.config.parameters import PARAMETERS, find, names
from meridian_resp.config.settings import SHOWN_NAMES, Settings
from meridian_resp.config.sources import Origin
from meridian_resp.config.users import User


def error_of(settings: Settings, *words: bytes) -> str:
    """The text of the error that CONFIG SET with these words gives."""
    with pytest.raises(ChangeError) as refused:
        settings.change(list(zip(words[::2], words[1::2], strict=True)))
    return refused.value.text


def snapshot(settings: Settings) -> dict[str, object]:
    """All values."""
    return {parameter.name: settings.value(parameter) for parameter in PARAMETERS}


def test_values_are_shown_by_name_and_alias() -> None:
    settings = Settings()
    assert settings.shown(b"PORT") == b"7401"
    assert settings.shown(b"hash-max-ziplist-entries") == b"512"
    assert settings.shown(b"nothing") is None
    hidden = {name for name in names() if settings.shown(name.encode()) is None}
    assert hidden == {"rename-command", "user", "cluster-secret"}
    assert {name.decode() for name in SHOWN_NAMES} == set(names()) - hidden


def test_several_values_are_set_at_once() -> None:
    settings = Settings()
    settings.change([(b"hz", b"20"), (b"MAXCLIENTS", b"5"), (b"save", b"900 1")])
    assert (settings.hz, settings.maxclients) == (20, 5)
    assert settings.shown(b"save") == b"900 1"
    assert settings.origin("maxclients").origin is Origin.RUN_TIME
    assert settings.origin("timeout").origin is Origin.DEFAULT


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (
            (b"foo", b"1"),
            "ERR Unknown option or number of arguments for CONFIG SET - 'foo'",
        ),
        (
            (b"rename-command", b"a b"),
            "ERR Unknown option or number of arguments for CONFIG SET - 'rename-command'",
        ),
        (
            (b"active-expire-effort", b"11"),
            "ERR CONFIG SET failed (possibly related to argument 'active-expire-effort')"
            " - argument must be between 1 and 10 inclusive",
        ),
        (
            (b"databases", b"abc"),
            "ERR CONFIG SET failed (possibly related to argument 'databases')"
            " - can't set immutable config",
        ),
        (
            (b"hz", b"10", b"HZ", b"11"),
            "ERR CONFIG SET failed (possibly related to argument 'HZ') - duplicate parameter",
        ),
        (
            (b"hz", b"1", b"databases", b"3", b"foo", b"1"),
            "ERR CONFIG SET failed (possibly related to argument 'databases')"
            " - can't set immutable config",
        ),
        (
            (b"hz", b"1", b"Timeout", b"abc"),
            "ERR CONFIG SET failed (possibly related to argument 'timeout')"
            " - argument couldn't be parsed into an integer",
        ),
        (
            (b"appendonly", b"no"),
            "ERR CONFIG SET failed (possibly related to argument 'appendonly')"
            " - every write is logged; appendfsync says when the log is fsynced",
        ),
    ],
)
def test_wrong_changes_are_refused_whole(words: tuple[bytes, ...], text: str) -> None:
    settings = Settings()
    before = snapshot(settings)
    assert error_of(settings, *words) == text
    assert snapshot(settings) == before
    assert settings.origin("hz").origin is Origin.DEFAULT


def test_an_alias_beside_its_name_is_no_duplicate() -> None:
    settings = Settings()
    settings.change([(b"list-max-ziplist-size", b"5"), (b"list-max-listpack-size", b"6")])
    assert settings.list_max_listpack_size == 6


VALUES = st.one_of(
    st.sampled_from([b"1", b"yes", b"no", b"0", b"1mb", b"900 1", b"always", b"", b"-1", b"KEA"]),
    st.binary(max_size=12),
)


@given(st.lists(st.tuples(st.sampled_from([name.encode() for name in names()]), VALUES)))
def test_changes_are_all_or_nothing(pairs: list[tuple[bytes, bytes]]) -> None:
    settings = Settings()
    before = snapshot(settings)
    try:
        settings.change(pairs)
    except ChangeError:
        assert snapshot(settings) == before
        return
    changed = {name for name, value in snapshot(settings).items() if value != before[name]}
    asked = {parameter.name for name, _ in pairs if (parameter := find(name.decode()))}
    assert changed <= asked
    for parameter in PARAMETERS:
        value = settings.value(parameter)
        words = parameter.type.format(value)
        arguments = words.split(" ") if parameter.type.several else [words]
        again = parameter.type.parse(arguments, value)
        assert parameter.type.format(again) == words


@pytest.mark.parametrize("name", [it.name for it in PARAMETERS if it.change is Change.HOOK])
def test_options_without_a_hook_cannot_change(name: str) -> None:
    settings = Settings()
    value = settings.shown(name.encode())
    assert value is not None
    assert "can't set immutable config" in error_of(settings, name.encode(), value)
    settings.on_change(name, lambda: None)
    settings.change([(name.encode(), value)])


def test_hooks_are_called_after_the_change_and_once() -> None:
    settings = Settings()
    seen: list[tuple[AppendFsync, int]] = []

    def follow() -> None:
        seen.append((settings.appendfsync, settings.compaction_throughput_mb))

    settings.on_change("appendfsync", follow)
    settings.on_change("compaction-throughput-mb", follow)
    settings.change([(b"appendfsync", b"always"), (b"compaction-throughput-mb", b"50")])
    settings.change([(b"appendfsync", b"always")])
    assert seen == [(AppendFsync.ALWAYS, 50)]


def test_a_hook_that_refuses_undoes_all() -> None:
    settings = Settings()
    levels: list[LogLevel] = []
    settings.on_change("loglevel", lambda: levels.append(settings.loglevel))

    def refuse() -> None:
        raise ValueRefusedError("the disk says no")

    settings.on_change("appendfsync", refuse)
    words = (b"hz", b"20", b"loglevel", b"debug", b"appendfsync", b"always")
    assert error_of(settings, *words) == (
        "ERR CONFIG SET failed (possibly related to argument 'appendfsync') - the disk says no"
    )
    assert levels == [LogLevel.DEBUG, LogLevel.NOTICE]
    assert (settings.hz, settings.appendfsync) == (10, AppendFsync.EVERYSEC)


def test_unknown_names_are_mistakes_of_the_program() -> None:
    with pytest.raises(KeyError):
        Settings().on_change("no-such-option", lambda: None)
    with pytest.raises(KeyError):
        Settings().origin("no-such-option")
    assert issubclass(UnknownParameterError, ChangeError)


def test_a_new_password_replaces_the_rules_of_the_user() -> None:
    user = User(needs_password=True, password_hashes=("0" * 64,))
    settings = Settings(user={"default": user})
    assert not settings.default_user.accepts(b"new")
    settings.change([(b"hz", b"20")])
    with pytest.raises(ChangeError):
        settings.change([(b"requirepass", b"new"), (b"hz", b"x")])
    assert settings.default_user is user
    settings.change([(b"requirepass", b"new")])
    assert settings.default_user.accepts(b"new")
    settings.change([(b"requirepass", b"")])
    assert settings.default_user.is_free


def test_paths_of_a_redis_conf_are_relative_to_its_directory(tmp_path: Path) -> None:
    conf = tmp_path / "redis.conf"
    conf.write_text("dir /var/lib/redis\nlogfile redis.log\n")
    settings = load([str(conf)])
    assert settings.located(settings.logfile) == "/var/lib/redis/redis.log"
    assert settings.located("/run/socket") == "/run/socket"
    assert settings.located("") == ""
    assert load(["--dir", "/data"]).located("a.log") == "a.log"


def test_options_of_redis_that_do_not_exist_here() -> None:
    settings = Settings()
    with pytest.raises(RefusedChangeError, match="replicas"):
        settings.change([(b"repl-diskless-sync", b"no")])
    with pytest.raises(UnknownParameterError):
        settings.change([(b"no-such-option", b"1")])
    settings.change([(b"stop-writes-on-bgsave-error", b"no")])
