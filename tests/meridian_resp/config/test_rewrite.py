"""CONFIG REWRITE."""

import errno
import hashlib
import os
import stat
import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.config.errors import RewriteError, ValueRefusedError
from meridian_resp.config.loading import apply, load, set_defaults
from meridian_resp.config.parameter import Parameter
from meridian_resp.config.parameters import PARAMETERS
from meridian_resp.config.redis_values import (
    BufferLimit,
    BufferLimits,
    CommandRename,
    KeyspaceEvents,
    SavePoint,
)
from meridian_resp.config.rewrite import (
    redis_conf_line,
    rewrite,
    rewritten,
    split_redis_conf,
    split_toml,
    toml_line,
)
from meridian_resp.config.settings import Settings
from meridian_resp.config.sources import Sources, parse_redis_conf, parse_toml, split_words
from meridian_resp.config.values import TomlValue
from tests.harness.recorded_syncs import RecordedSyncs

REDIS_FILE = Path("redis.conf")
TOML_FILE = Path("meridian.toml")
CONF = """\
# My server
port 7000
save 900 1
  HZ   20
# memory
maxmemory 10mb
save 300 10

slave-of-nothing 1
appendonly no
"""
TOML = """\
# My server
port = 7000 # the port
bind = [
  "127.0.0.1",
]

# tuning
compaction_throughput_mb = 50
"""
CONF_LINES = st.sampled_from(
    [
        "# a comment\n", "\n", "hz 20\n", "hz 30\n", "HZ 40\n", "save 900 1\n", "save 300 10\n",
        'save ""\n', "client-output-buffer-limit normal 1 2 3\n", "bind 127.0.0.1 -::1\n",
        "rename-command DEBUG X\n", 'rename-command FLUSHALL ""\n', 'requirepass "a b"\n',
        "hash-max-ziplist-entries 3\n", "hash-max-listpack-entries 4\n", "appendonly no\n",
        "unknown 1 2 3\n", "dbfilename x\n", "notify-keyspace-events KEA\n",
    ]
)  # fmt: skip
TOML_LINES = (
    "hz = 20 # often\n", "save = [\n '900 1', # first\n]\n", "# comment\n", "\n",
    "bind = ['127.0.0.1', '-::1']\n", "protected_mode = false\n", "requirepass = 'a # b'\n",
    "hash-max-ziplist-entries = 3\n", "client_output_buffer_limit = ['normal 1 2 3']\n",
)  # fmt: skip
LIMITS = st.builds(BufferLimit, st.integers(0, 9**9), st.integers(0, 9**9), st.integers(0, 99))
CHANGES = st.fixed_dictionaries(
    {},
    optional={
        "hz": st.integers(1, 500),
        "timeout_s": st.integers(0, 1000),
        "maxmemory_bytes": st.integers(0, 1 << 40),
        "save": st.lists(st.builds(SavePoint, st.integers(1, 99), st.integers(0, 9))).map(tuple),
        "client_output_buffer_limit": st.builds(BufferLimits, LIMITS, LIMITS, LIMITS),
        "notify_keyspace_events": st.integers(0, 511).map(KeyspaceEvents),
        "protected_mode": st.booleans(),
        "requirepass": st.text(st.characters(blacklist_categories=["Cs"])).map(str.encode),
        "hash_max_listpack_entries": st.integers(0, 9),
        "bind": st.sampled_from([("127.0.0.1",), ("*", "::*"), ("-::1",), ()]),
        "bloom_bits_per_level": st.lists(st.integers(0, 64), min_size=1, max_size=4).map(tuple),
    },
)


def read_back(text: str, file: Path) -> Settings:
    """The values that a server started with this text has."""
    parameters = Settings()
    is_toml = file == TOML_FILE
    set_defaults(parameters, from_redis_conf=not is_toml)
    sources = Sources()
    sources.add((parse_toml if is_toml else parse_redis_conf)(text, "x"))
    apply(sources.assignments, parameters)
    return parameters


def differing(one: Settings, other: Settings) -> list[Parameter]:
    """Parameters with different values."""
    return [
        parameter
        for parameter in PARAMETERS
        if getattr(one, parameter.attribute) != getattr(other, parameter.attribute)
    ]


def check_rewritten(text: str, file: Path, changes: dict[str, object]) -> None:
    """The new text gives the values; comments are kept; a second time nothing changes."""
    current = read_back(text, file)
    for attribute, value in changes.items():
        setattr(current, attribute, value)
    new = rewritten(text, file, current)
    assert differing(read_back(new, file), current) == []
    assert rewritten(new, file, current) == new
    comments = [line for line in text.splitlines() if line.startswith("#")]
    assert [line for line in new.splitlines() if line in comments] == comments
    if not changes:
        assert new == text


@given(st.lists(CONF_LINES).map("".join), st.sampled_from(["", "hz 9"]), CHANGES)
def test_a_redis_conf_is_brought_up_to_date(
    lines: str, last: str, changes: dict[str, object]
) -> None:
    check_rewritten(lines + last, REDIS_FILE, changes)


@given(st.lists(st.sampled_from(TOML_LINES), unique=True).map("".join), CHANGES)
def test_a_toml_file_is_brought_up_to_date(text: str, changes: dict[str, object]) -> None:
    check_rewritten(text, TOML_FILE, changes)


def test_only_lines_that_are_wrong_now_are_touched() -> None:
    current = read_back(CONF, REDIS_FILE)
    current.hz = 30
    current.save = (SavePoint(60, 5),)
    current.timeout_s = 7
    current.requirepass = b"a b"
    assert rewritten(CONF, REDIS_FILE, current) == (
        CONF.replace("save 900 1\n", "save 60 5\n")
        .replace("  HZ   20\n", "hz 30\n")
        .replace("save 300 10\n", "")
        + '\n# Generated by CONFIG REWRITE\nrequirepass "a b"\ntimeout 7\n'
    )


def test_the_heading_is_written_once() -> None:
    current = read_back(CONF, REDIS_FILE)
    current.timeout_s = 7
    once = rewritten(CONF, REDIS_FILE, current)
    current.maxclients = 5
    assert rewritten(once, REDIS_FILE, current) == once + "maxclients 5\n"


def test_comments_at_the_end_of_toml_lines_stay() -> None:
    current = read_back(TOML, TOML_FILE)
    current.port = 7001
    current.bind = ("*",)
    current.hz = 20
    assert rewritten(TOML, TOML_FILE, current) == (
        TOML.replace("7000", "7001").replace('[\n  "127.0.0.1",\n]', '["*"]')
        + "\n# Generated by CONFIG REWRITE\nhz = 20\n"
    )


def test_included_files_are_overridden_not_changed(tmp_path: Path) -> None:
    included = tmp_path / "included.conf"
    included.write_text("hz 20\nsave 900 1\n")
    path = tmp_path / "redis.conf"
    path.write_text(f"hz 15\nsave 300 10\ninclude {included}\n")
    file = path
    current = read_back(path.read_text(), file)
    assert (current.hz, len(current.save)) == (20, 2)
    current.hz = 30
    current.save = (SavePoint(60, 5),)
    current.config_file = file
    rewrite(current)
    assert differing(read_back(path.read_text(), file), current) == []
    assert included.read_text() == "hz 20\nsave 900 1\n"


REWRITTEN_BY_REDIS = f"""\
requirepass "secret word"
# Generated by CONFIG REWRITE
save ""
latency-tracking-info-percentiles 50 99 99.9
user default on sanitize-payload #{hashlib.sha256(b"secret word").hexdigest()} ~* &* +@all
"""


def test_a_file_that_redis_has_rewritten_stays_valid(tmp_path: Path) -> None:
    path = tmp_path / "redis.conf"
    path.write_text(REWRITTEN_BY_REDIS)
    settings = load([str(path)])
    rewrite(settings)
    assert path.read_text() == REWRITTEN_BY_REDIS
    settings.change([(b"requirepass", b"new")])
    rewrite(settings)
    assert not load([str(path)]).default_user.accepts(b"secret word")
    assert load([str(path)]).default_user.accepts(b"new")


def test_a_relative_dir_becomes_absolute_as_in_redis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "redis.conf"
    path.write_text("dir ./\nwal-archive-dir archive\n")
    monkeypatch.chdir(tmp_path)
    rewrite(load([str(path)]))
    monkeypatch.chdir("/")
    restarted = load([str(path)])
    assert (restarted.dir, restarted.wal_archive_dir) == (str(tmp_path), f"{tmp_path}/archive")


def test_a_toml_file_that_has_got_an_unknown_key_is_refused() -> None:
    with pytest.raises(RewriteError, match=r"would not start: .*foo_bar"):
        rewritten("foo_bar = 1\n", TOML_FILE, Settings())


@pytest.mark.parametrize("edit", ["maxmemory 1x", "requirepas word", "user alice on"])
def test_a_file_that_was_edited_and_cannot_start_is_refused(tmp_path: Path, edit: str) -> None:
    path = tmp_path / "redis.conf"
    path.write_text(f"aclfile {tmp_path}/users.acl\n")
    (tmp_path / "users.acl").touch()
    settings = load([str(path)])
    path.write_text(f"{edit}\n")
    with pytest.raises(RewriteError, match="the server would not start"):
        rewrite(settings)
    assert path.read_text() == f"{edit}\n"


def test_a_file_keeps_its_mode_and_link(tmp_path: Path) -> None:
    path = tmp_path / "redis.conf"
    path.write_text("hz 10\n")
    path.chmod(0o640)
    link = tmp_path / "link.conf"
    link.symlink_to(path)
    rewrite(Settings(config_file=link, port=6379, hz=20))
    assert link.is_symlink()
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    assert "hz 20\n" in path.read_text()
    assert sorted(it.name for it in tmp_path.iterdir()) == ["link.conf", "redis.conf"]


def test_values_that_toml_cannot_hold_are_refused(tmp_path: Path) -> None:
    path = tmp_path / "meridian.toml"
    path.write_text("hz = 10\n")
    file = path
    with pytest.raises(RewriteError, match="Rewriting config file: requirepass: a TOML file"):
        rewrite(Settings(config_file=file, requirepass=b"\xff", hz=20))
    assert path.read_text() == "hz = 10\n"


def test_renames_that_the_file_makes_cannot_be_taken_back(tmp_path: Path) -> None:
    included = tmp_path / "included.conf"
    included.write_text("rename-command DEBUG X\n")
    path = tmp_path / "redis.conf"
    path.write_text(f"include {included}\n")
    current = read_back(path.read_text(), REDIS_FILE)
    current.rename_command = (CommandRename(b"DEBUG", b"Y"),)
    current.config_file = path
    with pytest.raises(RewriteError, match="cannot express the value of rename-command"):
        rewrite(current)


def test_a_missing_file_is_an_error(tmp_path: Path) -> None:
    file = tmp_path / "gone.conf"
    with pytest.raises(RewriteError, match="Rewriting config file: cannot read"):
        rewrite(Settings(config_file=file))


def test_a_write_that_fails_leaves_the_file_as_it_was(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "redis.conf"
    path.write_text("hz 10\n")

    def fail(source: str, target: Path) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("meridian_resp.config.rewrite.os.replace", fail)
    with pytest.raises(RewriteError, match="Rewriting config file: No space left on device"):
        rewrite(Settings(config_file=path, port=6379, hz=20))
    assert path.read_text() == "hz 10\n"
    assert list(tmp_path.iterdir()) == [path]


def test_a_file_that_is_current_is_not_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "redis.conf"
    path.write_text("hz 10\n")
    monkeypatch.delattr("meridian_resp.config.rewrite.os.replace")
    current = read_back(path.read_text(), REDIS_FILE)
    current.config_file = path
    rewrite(current)
    assert path.read_text() == "hz 10\n"


STATEMENTS = """\
# head
port = 7000 # mine

bind = [
  "127.0.0.1",  # here
  "#::1",
] # there
requirepass = "a # b"
"""
ANY_LINES = st.sampled_from(
    ["# a comment\n", "port 1\n", "\n", "  HZ 5 \r\n", "save 900 1\n", 'requirepass "x y"\n']
)
TEXTS = st.text(st.characters(blacklist_categories=["Cs"]))


@given(st.lists(ANY_LINES), st.sampled_from(["", "hz 1", "# end"]))
def test_pieces_of_a_redis_conf_are_the_file(lines: list[str], last: str) -> None:
    text = "".join(lines) + last
    assert "".join(it.text for it in split_redis_conf(text)) == text


def test_statements_of_a_redis_conf_know_their_name() -> None:
    assert [it.name for it in split_redis_conf("# x\n\n  HZ 5\n")] == ["", "", "HZ"]


def test_statements_of_a_toml_file_may_have_several_lines() -> None:
    statements = split_toml(STATEMENTS)
    assert "".join(it.text for it in statements) == STATEMENTS
    assert [(it.name, it.comment) for it in statements if it.name] == [
        ("port", " # mine"),
        ("bind", " # there"),
        ("requirepass", ""),
    ]


@given(st.one_of(st.booleans(), st.integers(), TEXTS, st.lists(TEXTS), st.lists(st.integers())))
def test_toml_lines_hold_any_value(value: TomlValue) -> None:
    line = toml_line("key", value).replace("\n", " # comment\n")
    assert tomllib.loads(line) == {"key": value}
    assert split_toml(line)[0].comment == " # comment"


def test_toml_cannot_hold_other_bytes() -> None:
    with pytest.raises(ValueRefusedError):
        toml_line("requirepass", "\udcff")


@given(st.lists(TEXTS, min_size=1))
def test_redis_conf_lines_hold_any_words(words: list[str]) -> None:
    line = redis_conf_line("requirepass", words)
    assert line.count("\n") == 1
    assert split_words(line) == ["requirepass", *words]


def test_no_file_is_written_with_which_the_server_would_not_start(tmp_path: Path) -> None:
    path = tmp_path / REDIS_FILE
    path.write_text("cluster-enabled yes\n")
    settings = load([str(path)])
    settings.requirepass = b"secret"
    with pytest.raises(RewriteError, match="set cluster-secret"):
        rewrite(settings)
    assert path.read_text() == "cluster-enabled yes\n"


def test_only_a_line_feed_ends_a_toml_comment() -> None:
    text = "# pasted\u2028text\nhz = 20\n"
    assert rewritten(text, TOML_FILE, Settings(hz=30)) == text.replace("20", "30")


def test_an_include_without_a_line_end_is_overridden(tmp_path: Path) -> None:
    (tmp_path / "included.conf").write_text("hz 20\n")
    path = tmp_path / REDIS_FILE
    path.write_text(f"hz 15\ninclude {tmp_path}/included.conf")
    settings = load([str(path)])
    settings.hz = 30
    rewrite(settings)
    assert load([str(path)]).hz == 30


def test_a_toml_file_that_has_become_invalid_is_an_error(tmp_path: Path) -> None:
    path = tmp_path / TOML_FILE
    path.write_text("hz = \n")
    with pytest.raises(RewriteError, match="is not a TOML file"):
        rewrite(Settings(config_file=path))


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another user")
def test_a_file_keeps_its_owner_and_group(tmp_path: Path) -> None:
    path = tmp_path / REDIS_FILE
    path.write_text("hz 10\n")
    os.chown(path, 1234, 4321)
    rewrite(Settings(config_file=path, hz=20))
    assert "hz 20\n" in path.read_text()
    assert (path.stat().st_uid, path.stat().st_gid) == (1234, 4321)


def test_a_second_rewrite_does_not_hide_a_failed_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(directory: str) -> None:
        raise OSError(errno.EIO, "I/O error")

    path = tmp_path / "redis.conf"
    path.write_text("hz 20\n")
    settings = Settings(config_file=path, hz=30)
    monkeypatch.setattr("meridian_resp.config.rewrite.sync_directory", fail)
    for _ in range(2):
        with pytest.raises(RewriteError, match="I/O error"):
            rewrite(settings)


def test_a_rewritten_file_is_durable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "redis.conf"
    path.write_text("hz 20\n")
    syncs = RecordedSyncs(monkeypatch)
    rewrite(Settings(config_file=path, hz=30))
    assert syncs.content(path) == path.read_bytes()
    assert syncs.names(tmp_path) == [["redis.conf"]]


def test_a_file_is_not_replaced_by_one_that_is_not_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.EIO, "I/O error")

    path = tmp_path / "redis.conf"
    path.write_text("hz 20\n")
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(RewriteError, match="I/O error"):
        rewrite(Settings(config_file=path, hz=30))
    assert path.read_text() == "hz 20\n"
