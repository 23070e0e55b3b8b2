"""From files and a command line to settings."""

import io
import os
import re
import sys
from pathlib import Path
from typing import Any

import attrs
import pytest

from meridian_resp.config.component_options import gossip_host
from meridian_resp.config.errors import StartError
from meridian_resp.config.loading import Applied, apply, broken_relations, load
from meridian_resp.config.parameters import Parameters
from meridian_resp.config.redis_values import SavePoint
from meridian_resp.config.rewrite import rewrite
from meridian_resp.config.sources import Assignment, Origin, Provenance, parse_redis_conf
from meridian_resp.config.users import User

CONF = """\
port 7000
hz 20
dbfilename other.rdb
appendonly no
rdbchecksum yes
no-such-thing 1
nor-this
"""


def member(**values: Any) -> Parameters:
    """The parameters of a node of a cluster."""
    return Parameters(cluster_enabled=True, **values)


@pytest.fixture
def conf(tmp_path: Path) -> Path:
    """A redis.conf with directives of all kinds."""
    file = tmp_path / "redis.conf"
    file.write_text(CONF)
    return file


def test_without_anything_the_defaults_hold() -> None:
    settings = load([])
    assert (settings.port, settings.value_size_max_bytes) == (7401, 1 << 20)
    assert settings.config_file is None
    assert settings.start_warnings == ()
    assert settings.origin("port").origin is Origin.DEFAULT


def test_options_override_the_file_which_overrides_defaults(conf: Path) -> None:
    settings = load([str(conf), "--port", "7001"])
    assert (settings.port, settings.hz, settings.maxclients) == (7001, 20, 10_000)
    assert str(settings.origin("port")) == "command line (--port)"
    assert str(settings.origin("hz")) == f"file ({conf} line 2)"


def test_the_limit_of_values_leaves_room_for_any_counter() -> None:
    """INCRBY does not check the limit, but RESTORE and replicas would refuse its result."""
    longest = len(str(-(1 << 63)))
    assert load(["--value-size-max-bytes", str(longest)]).value_size_max_bytes == longest
    with pytest.raises(StartError, match="value-size-max-bytes"):
        load(["--value-size-max-bytes", str(longest - 1)])


def test_a_redis_conf_brings_redis_limits(conf: Path) -> None:
    assert load([str(conf)]).value_size_max_bytes == 512 << 20
    assert load([str(conf), "--value-size-max-bytes", "2mb"]).value_size_max_bytes == 2 << 20
    conf.write_text("hz 1\n")
    assert load([str(conf)]).port == 6379


def test_unknown_directives_are_named_in_one_warning(conf: Path) -> None:
    unknown, not_taken = load([str(conf)]).start_warnings
    assert unknown == (
        f"{conf}: unknown directives are ignored: no-such-thing (line 6), nor-this (line 7)"
    )
    assert "dbfilename (line 3): Meridian has its own log" in not_taken
    assert "appendonly (line 4): every write is logged" in not_taken


def test_unknown_options_are_refused(conf: Path) -> None:
    """An unknown name on the command line is an error. All errors are reported."""
    with pytest.raises(StartError) as refused:
        load([str(conf), "--prot", "1", "--hz", "x"])
    assert refused.value.problems == (
        "--prot is not an option of meridian; did you mean --port?",
        "--hz must be a whole number from 1 to 500 (1/s), not x",
    )


def test_unknown_keys_are_refused(tmp_path: Path) -> None:
    """A TOML file is written for Meridian, so a misspelt key in it is a mistake."""
    file = tmp_path / "meridian.toml"
    file.write_text("prot = 1\n")
    with pytest.raises(StartError, match=r"key prot: prot is not .* did you mean port\?"):
        load(["--config", str(file)])


def test_a_toml_file_keeps_the_specified_limits(tmp_path: Path) -> None:
    file = tmp_path / "meridian.toml"
    file.write_text("compaction_throughput_mb = 50\n")
    settings = load([str(file)])
    assert (settings.compaction_throughput_mb, settings.port) == (50, 7401)
    assert settings.value_size_max_bytes == 1 << 20


def test_toml_values_of_another_type_are_refused(tmp_path: Path) -> None:
    file = tmp_path / "meridian.toml"
    file.write_text("port = true\nhz = 1.5\nappendfsync = 1\nprotected_mode = 1\n")
    with pytest.raises(StartError) as refused:
        load([str(file)])
    assert len(refused.value.problems) == 4


def test_standard_input_is_a_redis_conf(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"port 7003\n")))
    settings = load(["-"])
    assert settings.port == 7003
    assert settings.config_file is None
    assert str(settings.origin("port")) == "file (standard input line 1)"


def test_relations_are_checked() -> None:
    with pytest.raises(StartError, match="port and http-port must differ"):
        load(["--port", "7402"])


def test_the_file_redis_comes_with_starts_meridian() -> None:
    packaged = Path("/etc/redis/redis.conf")
    try:
        text = packaged.read_text()
    except OSError:
        pytest.skip("Redis is not installed here, or its file is not readable")
    assert "port 6379" in text
    (warning,) = load([str(packaged)]).start_warnings
    assert "unknown" not in warning


def applied_text(text: str, target: Parameters) -> Applied:
    """Apply the text of a redis.conf."""
    return apply(parse_redis_conf(text, "x"), target)


def test_values_and_their_origin_are_set() -> None:
    target = Parameters()
    applied = applied_text("port 7000\nhz 5\nHZ 6\n", target)
    assert (target.port, target.hz) == (7000, 6)
    assert applied.provenances == {
        "port": Provenance(Origin.FILE, "x line 1"),
        "hz": Provenance(Origin.FILE, "x line 3"),
    }


def test_lines_that_add_up_replace_the_earlier_source() -> None:
    target = Parameters(save=(SavePoint(1, 1),))
    applied_text("save 900 1\nsave 300 10\n", target)
    assert list(target.save) == [SavePoint(900, 1), SavePoint(300, 10)]
    applied_text("save 60 5\n", target)
    assert list(target.save) == [SavePoint(60, 5)]


def test_a_save_line_without_a_value_means_no_snapshots() -> None:
    target = Parameters(save=(SavePoint(1, 1),))
    assert not applied_text("save\n", target).problems
    assert target.save == ()


def test_problems_name_parameter_bounds_and_value() -> None:
    target = Parameters()
    applied = applied_text("hz abc\nport 70000\nappendfsync x\nmaxclients 5\ntimeout\n", target)
    assert applied.problems == [
        "x line 1: hz must be a whole number from 1 to 500 (1/s), not abc",
        "x line 2: port must be a whole number from 0 to 65535, not 70000",
        "x line 3: appendfsync must be one of everysec, always, no, not x",
        "x line 5: timeout needs a value: a whole number from 0 to 2147483647",
    ]
    assert (target.maxclients, target.port) == (5, 7401)


def test_problems_of_the_command_line_name_the_option() -> None:
    assignment = Assignment("port", ("x",), Provenance(Origin.ARGUMENT, "--port"))
    problems = apply([assignment], Parameters()).problems
    assert problems == ["--port must be a whole number from 0 to 65535, not x"]


def test_passwords_are_not_shown() -> None:
    (problem,) = applied_text("requirepass my secret\n", Parameters()).problems
    assert "requirepass" in problem
    assert "secret" not in problem


def test_ignored_values_cause_a_warning() -> None:
    target = Parameters()
    (remark,) = applied_text("appendonly no\n", target).remarks
    assert target.appendonly
    assert "every write is logged" in remark.reason
    assert applied_text("appendonly yes\n", target).remarks == []


def test_options_without_effect_warn_unless_at_their_default() -> None:
    target = Parameters()
    (remark,) = applied_text("maxmemory-samples 10\nlfu-log-factor 10\n", target).remarks
    assert target.maxmemory_samples == 10
    assert remark.assignment.name == "maxmemory-samples"
    assert remark.reason.startswith("eviction uses neither samples")


@pytest.mark.parametrize(
    ("text", "problems", "unknown", "remarks"),
    [
        ("tls-cluster yes\n", 1, 0, 0),
        ("requirepas x\n", 1, 0, 0),
        ("dbfilename x\n", 0, 0, 1),
        ("dbfilenam x\n", 0, 1, 0),
    ],
)
def test_unsupported_names_are_classified(
    text: str, problems: int, unknown: int, remarks: int
) -> None:
    """Protective directives are refused. Other unsupported and unknown ones cause a warning."""
    applied = applied_text(text, Parameters())
    counts = (len(applied.problems), len(applied.unknown), len(applied.remarks))
    assert counts == (problems, unknown, remarks)


def test_the_defaults_are_valid() -> None:
    assert broken_relations(Parameters()) == []


def test_a_server_may_listen_on_a_unix_socket_only() -> None:
    parameters = Parameters(port=0, http_port=0, unixsocket="meridian.sock", bind=())
    assert broken_relations(parameters) == []


@pytest.mark.parametrize(
    ("parameters", "words"),
    [
        (Parameters(port=0), ["port", "unixsocket", "nothing to listen on"]),
        (Parameters(bind=()), ["bind", "nothing to listen on"]),
        (Parameters(port=7402), ["port and http-port must differ", "7402"]),
        (member(gossip_port=7402), ["http-port and gossip-port must differ"]),
        (Parameters(level0_tables_slow=40), ["level0-tables-stop", "more than", "(40)"]),
        (Parameters(dir=""), ["dir must be"]),
    ],
)
def test_broken_relations_are_named(parameters: Parameters, words: list[str]) -> None:
    (problem,) = broken_relations(parameters)
    for word in words:
        assert word in problem


@pytest.mark.parametrize("name", ["dir", "unixsocket"])
def test_paths_in_jobs_and_reports_must_be_utf8(name: str) -> None:
    load([f"--{name}", "/srv/café"])
    with pytest.raises(StartError, match=f"{name} must be a path in UTF-8"):
        load([f"--{name}", "/srv/caf\udce9"])


def test_a_relative_dir_includes_the_current_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    current = tmp_path / "caf\udce9"
    current.mkdir()
    monkeypatch.chdir(current)
    load(["--dir", str(tmp_path)])
    with pytest.raises(StartError, match=r"caf\\xe9/data"):
        load([])
    current.rmdir()
    load([])  # the server reports that it cannot create the directory


def test_cluster_enabled_alone_is_enough_on_loopback() -> None:
    assert broken_relations(member()) == []


def test_a_node_can_listen_on_all_addresses() -> None:
    anywhere = member(bind=("*",))
    assert gossip_host(anywhere) == "127.0.0.1"
    assert broken_relations(anywhere) == []
    assert gossip_host(attrs.evolve(anywhere, protected_mode=False)) == "0.0.0.0"
    assert gossip_host(attrs.evolve(anywhere, cluster_secret=b"x")) == "0.0.0.0"
    announced = attrs.evolve(anywhere, cluster_announce_ip="192.0.2.1")
    assert "set cluster-secret" in broken_relations(announced)[0]
    (warning,) = load(["--cluster-enabled", "yes", "--bind", "*"]).start_warnings
    assert "only clients and nodes on this machine can connect" in warning


@pytest.mark.parametrize(
    ("line", "reserve_mb", "is_too_small"),
    [
        ("--table-size-mb 256", 768, False),
        ("--memtable-size-mb 128", 384, False),
        ("--table-size-mb 8 --memtable-size-mb 8", 192, False),
        ("--table-size-mb 8 --memtable-size-mb 8 --disk-reserve-mb 24", 24, False),
        ("--disk-reserve-mb 192 --table-size-mb 256", 192, True),
        ("--disk-reserve-mb 0", 0, False),
    ],
)
def test_the_disk_reserve_has_room_for_the_largest_tables(
    line: str, reserve_mb: int, is_too_small: bool
) -> None:
    settings = load(line.split())
    assert settings.disk_reserve_mb == reserve_mb
    assert ["at least 768" in one for one in settings.start_warnings] == [True] * is_too_small


@pytest.mark.parametrize("name", ["redis.conf", "meridian.toml"])
@pytest.mark.parametrize("given", [[], ["--disk-reserve-mb", "192"]])
def test_a_rewritten_file_keeps_the_reserve(tmp_path: Path, name: str, given: list[str]) -> None:
    (file := tmp_path / name).touch()
    rewrite(load([str(file), "--table-size-mb", "256", *given]))
    assert load([str(file)]).disk_reserve_mb == (192 if given else 768)


@pytest.mark.parametrize(
    ("name", "text"),
    [("redis.conf", "table-size-mb 256"), ("meridian.toml", "table_size_mb = 256")],
)
def test_a_rewritten_file_keeps_the_reserve_of_its_former_tables(
    tmp_path: Path, name: str, text: str
) -> None:
    (file := tmp_path / name).write_text(text + "\n")
    rewrite(load([str(file), "--table-size-mb", "64", "--disk-reserve-mb", "768"]))
    assert load([str(file)]).disk_reserve_mb == 768


def test_a_rewritten_file_keeps_the_reserve_of_included_tables(tmp_path: Path) -> None:
    (included := tmp_path / "tables.conf").write_text("table-size-mb 256\n")
    (file := tmp_path / "redis.conf").write_text(f"table-size-mb 32\ninclude {included}\n")
    rewrite(load([str(file), "--table-size-mb", "64", "--disk-reserve-mb", "768"]))
    settings = load([str(file)])
    assert (settings.table_size_mb, settings.disk_reserve_mb) == (64, 768)


def test_a_public_gossip_port_needs_a_secret() -> None:
    """Certificates are not enough, because datagrams are authenticated with the secret."""
    (problem,) = broken_relations(member(bind=("10.0.0.1",)))
    assert "set cluster-secret" in problem
    certificates = dict.fromkeys(TLS, "x.pem")
    assert broken_relations(member(bind=("10.0.0.1",), **certificates)) == [problem]
    for closed in (
        member(bind=("10.0.0.1",), cluster_secret=b"x"),
        member(bind=("10.0.0.1",), protected_mode=False),
        member(bind=("10.0.0.1",), gossip_bind="127.0.0.1"),
        Parameters(bind=("10.0.0.1",)),
    ):
        assert broken_relations(closed) == []


def test_an_open_gossip_port_cannot_bypass_requirepass() -> None:
    protected = member(bind=("10.0.0.1",), protected_mode=False, requirepass=b"x")
    (problem,) = broken_relations(protected)
    assert "set cluster-secret" in problem and "protected-mode" not in problem
    assert broken_relations(attrs.evolve(protected, cluster_secret=b"y")) == []
    assert broken_relations(attrs.evolve(protected, gossip_bind="127.0.0.1")) == []


TLS = ("cluster_tls_cert_file", "cluster_tls_key_file", "cluster_tls_ca_cert_file")


@pytest.mark.parametrize(
    ("parameters", "words"),
    [
        (member(gossip_port=0, port=60000), ["port must be at most 55535", "60000"]),
        (member(cluster_name=""), ["needs a cluster-name"]),
        (member(datacenter=""), ["needs a datacenter"]),
        (member(bind=(), unixsocket="x"), ["set gossip-bind"]),
        (member(cluster_tls_cert_file="x"), ["missing: cluster-tls-key-file, cluster-tls-ca"]),
        (Parameters(phi_suspect=9.0), ["phi-suspect", "phi-threshold"]),
    ],
)
def test_broken_relations_of_a_cluster_are_named(parameters: Parameters, words: list[str]) -> None:
    (problem,) = broken_relations(parameters)
    for word in words:
        assert word in problem


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("requirepas secret", "requirepas is unknown but resembles requirepass"),
        ("requirepass=secret", "a name and a space, but with requirepass and the character '='"),
        ("requirepass\u00a0secret", r"with requirepass and the character '\\xa0'"),
        ("\ufeffrequirepass secret", r"but with the character '\\ufeff'"),
        ("requirepass secret # mine", "requirepass is refused: it must be one word"),
        ("user alice on secret ~* +@all", "user is refused: a rule of the user alice"),
    ],
)
def test_a_server_does_not_start_without_its_protection(line: str, reason: str) -> None:
    (problem,) = applied_text(f"port 1\n{line}\n", Parameters()).problems
    assert problem.startswith("x line 2")
    assert re.search(reason, problem)
    assert "secret" not in problem


def test_a_password_without_an_effect_is_refused() -> None:
    (problem,) = broken_relations(Parameters(requirepass=b"x", user={"default": User()}))
    assert "requirepass has no effect" in problem


def test_other_passwords_in_the_rules_are_named() -> None:
    user = ["--user", "default", "on", ">b", "~*", "&*", "+@all"]
    (warning,) = load(["--requirepass", "a", *user]).start_warnings
    assert "contain other passwords" in warning
    assert load(["--requirepass", "b", *user]).start_warnings == ()


def test_the_command_line_adds_to_renamed_commands(tmp_path: Path) -> None:
    conf = tmp_path / "redis.conf"
    conf.write_text('rename-command FLUSHALL ""\nsave 900 1\n')
    settings = load([str(conf), "--rename-command", "KEYS", "", "--save", "60 1"])
    assert [rename.old for rename in settings.rename_command] == [b"FLUSHALL", b"KEYS"]
    assert settings.save == (SavePoint(900, 1), SavePoint(60, 1))


def test_a_server_starts_again_after_its_file_was_rewritten(tmp_path: Path) -> None:
    conf = tmp_path / "redis.conf"
    conf.write_text('rename-command FLUSHALL ""\n')
    user = ["--user", "default", "on", ">a", "~*", "&*", "+@all"]
    arguments = [str(conf), "--rename-command", "KEYS", "", "--port", "7000", *user]
    settings = load(arguments)
    rewrite(settings)
    assert load(arguments).rename_command == settings.rename_command
    assert load([str(conf)]).port == 7000


def test_files_can_be_included_from_the_command_line(tmp_path: Path) -> None:
    conf = tmp_path / "redis.conf"
    conf.write_text("hz 20\nno-such-thing 1\n")
    settings = load(["--include", str(conf), "--timeout", "5"])
    assert (settings.hz, settings.timeout_s) == (20, 5)
    (warning,) = settings.start_warnings
    assert "no-such-thing" in warning


@pytest.mark.parametrize("written", ["conf.d/a.conf", "conf.d/*.conf"])
def test_an_include_after_dir_is_found_there_as_in_redis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, written: str
) -> None:
    monkeypatch.chdir(tmp_path)
    for directory, password in ((".", "here"), ("[data]", "there")):
        Path(directory, "conf.d").mkdir(parents=True)
        Path(directory, "conf.d/a.conf").write_text(f"requirepass {password}\n")
    Path("dir.conf").write_text("dir [data]\n")
    Path("nested.conf").write_text(f"include {written}\n")
    for text, password in (
        (f"dir [data]\ninclude {written}", b"there"),
        ("include dir.conf\ninclude nested.conf", b"there"),
        (f"include {written}\ndir [data]", b"here"),
        (f"dir missing\ninclude {written}", b"here"),
    ):
        Path("redis.conf").write_text(text)
        assert load(["redis.conf"]).requirepass == password
    Path("redis.conf").write_text("dir [data]")
    assert load(["redis.conf", "--include", written]).requirepass == b"there"


@pytest.mark.parametrize("written", ["0o660", "660", '"660"', "0x1b0"])
def test_toml_can_give_the_mode_of_the_socket_in_its_own_octal(
    tmp_path: Path, written: str
) -> None:
    path = tmp_path / "meridian.toml"
    path.write_text(f"# unixsocketperm = 0o700\nport = 0o660\nunixsocketperm = {written}\n")
    settings = load([str(path)])
    assert (settings.unixsocketperm, settings.port) == (0o660, 0o660)


def test_a_relative_pattern_needs_its_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A start in the wrong working directory must not drop a password."""
    monkeypatch.chdir(tmp_path)
    arguments = ["--dir", "data", "--include", "conf.d/*/*.conf"]
    with pytest.raises(StartError, match=r"no file matches conf\.d"):
        load(arguments)
    Path("data/conf.d").mkdir(parents=True)
    load(arguments)
    with pytest.raises(StartError, match="no file matches secret"):
        load(["--include", "secret*.conf"])


@pytest.mark.parametrize("name", ["dir", "wal-archive-dir"])
def test_a_directory_with_two_meanings_is_refused(tmp_path: Path, name: str) -> None:
    (tmp_path / "releases/1").mkdir(parents=True)
    (tmp_path / "current").symlink_to("releases/1")
    load([f"--{name}", f"{tmp_path}/releases/1/../data"])
    load([f"--{name}", f"{tmp_path}/current/data"])
    with pytest.raises(StartError, match=r"may mean .*releases/data"):
        load([f"--{name}", f"{tmp_path}/current/../data"])


@pytest.mark.parametrize("name", ["pidfile", "logfile"])
@pytest.mark.parametrize(
    ("path", "user"),
    [
        ("../redis.conf", "the configuration file"),
        ("../secrets.conf", "the included file"),
        ("users.acl", "aclfile"),
        ("link", "aclfile"),
        ("key.pem", "tls-key-file"),
        ("../node.pem", "cluster-tls-key-file"),
        ("CURRENT", "a file of the database"),
        ("cluster/node", "a file of the database"),
        ("cluster/journal_0000000001.log", "a file of the database"),
        ("worker-1/segment_0000000001.wal", "a file of the database"),
    ],
)
def test_a_file_that_the_server_needs_is_not_overwritten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, path: str, user: str
) -> None:
    monkeypatch.chdir(tmp_path)
    conf, directory = tmp_path / "redis.conf", tmp_path / "data"
    keys = "tls-key-file key.pem\ncluster-tls-key-file node.pem\n"
    conf.write_text(f"dir {directory}\naclfile users.acl\n{keys}include secrets.conf\n")
    (tmp_path / "secrets.conf").write_text("masterauth secret\n")
    directory.mkdir()
    (directory / "users.acl").touch()
    (directory / "link").symlink_to("users.acl")
    load([str(conf), f"--{name}", "other"])
    with pytest.raises(StartError, match=f"{name} .* is also {user}"):
        load([str(conf), f"--{name}", path])


def test_the_pidfile_does_not_replace_the_log() -> None:
    load(["--pidfile", os.devnull, "--logfile", os.devnull])
    with pytest.raises(StartError, match="is also logfile"):
        load(["--pidfile", "meridian.log", "--logfile", "./meridian.log"])


def test_a_pattern_in_an_unreadable_directory_stops_the_start(tmp_path: Path) -> None:
    """Its files may have a password. Unlike a mode, a loop of links stops root too."""
    (tmp_path / "conf.d").symlink_to("conf.d")
    with pytest.raises(StartError, match=r"cannot read .*conf\.d"):
        load(["--include", f"{tmp_path}/conf.d/*.conf"])
    load(["--include", f"{tmp_path}/missing/*.conf"])


@pytest.mark.parametrize("pattern", ["*/*.conf", "*/access.conf"])
def test_an_unreadable_directory_that_a_pattern_matches_stops_the_start(
    pattern: str, tmp_path: Path
) -> None:
    (tmp_path / "a.txt").touch()
    (tmp_path / ".hidden").symlink_to(".hidden")
    load(["--include", f"{tmp_path}/{pattern}"])
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(StartError, match=r"cannot read .*loop"):
        load(["--include", f"{tmp_path}/{pattern}"])
