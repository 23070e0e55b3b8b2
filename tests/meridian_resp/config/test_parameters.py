"""The table of options."""

import re
from pathlib import Path

import attrs
import pytest

import meridian_resp
from meridian_resp.config.choices import CompactionStyle
from meridian_resp.config.command_line import full_help_text
from meridian_resp.config.directives import reason_ignored
from meridian_resp.config.errors import ChangeError
from meridian_resp.config.loading import load
from meridian_resp.config.parameter import Change, Parameter, Section
from meridian_resp.config.parameters import PARAMETERS, Parameters, find, names
from meridian_resp.config.settings import Settings
from meridian_resp.config.sources import words_of_value
from meridian_resp.config.values import IntegerType, MemoryType

PACKAGE = Path(meridian_resp.__file__).parent
# Modules that only report a value, such as INFO, do not count as its users.
READERS = "".join(
    path.read_text()
    for path in sorted(PACKAGE.rglob("*.py"))
    if path.name in ("component_options.py", "settings.py")
    or ("config" not in path.parts and not path.name.startswith("information"))
)

EACH = pytest.mark.parametrize("parameter", PARAMETERS, ids=lambda parameter: parameter.name)


def test_every_attribute_is_a_row() -> None:
    attributes = [field.name for field in attrs.fields(Parameters)]
    assert [parameter.attribute for parameter in PARAMETERS] == attributes


@EACH
def test_defaults_are_values_of_their_type(parameter: Parameter) -> None:
    for default in (parameter.default, parameter.redis_default):
        value = default
        for line in parameter.type.overriding_lines(default):
            value = parameter.type.combine(value, parameter.type.parse(line, value))
        assert value == default
        words = words_of_value(parameter.type.toml(default))
        assert words is not None
        assert parameter.type.parse(words, default) == default
        assert type(default) is type(parameter.default)


@EACH
def test_descriptions_are_readable(parameter: Parameter) -> None:
    """A row has a sentence and a type that says what it takes; names are in lower case."""
    assert re.fullmatch(r"[A-Z].*\.", parameter.text), "a sentence"
    assert parameter.type.expectation()
    assert parameter.type.placeholder()
    for name in parameter.names:
        assert re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)*", name)


@EACH
def test_attributes_end_with_their_unit(parameter: Parameter) -> None:
    suffixes = {"s": "_s", "ms": "_ms", "us": "_us", "MB": "_mb", "MB/s": "_mb",
                "days": "_days", "minutes": "_minutes", "1/s": "hz", "": ""}  # fmt: skip
    assert parameter.attribute.endswith(suffixes[parameter.unit])
    if isinstance(parameter.type, MemoryType) and parameter.name not in ("turn-bytes-max",):
        assert parameter.attribute.endswith("_bytes")


@EACH
def test_rows_without_effect_need_no_hook(parameter: Parameter) -> None:
    if parameter.no_effect:
        assert parameter.change is not Change.HOOK


@EACH
def test_every_option_is_in_the_full_help(parameter: Parameter) -> None:
    shown = "" if parameter.no_effect else f" {parameter.type.placeholder()}"
    assert f" --{parameter.name}{shown}" in full_help_text()


def test_every_section_has_rows() -> None:
    assert {parameter.section for parameter in PARAMETERS} == set(Section)


def test_names_find_their_row_in_any_case() -> None:
    assert find("HASH-MAX-ZIPLIST-ENTRIES") is find("hash-max-listpack-entries")
    assert find("hash-max-listpack-entries") is not None
    assert find("no-such-option") is None
    assert len(names()) == len(set(names())) == sum(len(it.names) for it in PARAMETERS)


def test_a_name_is_not_also_a_directive_that_is_ignored() -> None:
    assert [name for name in names() if reason_ignored(name)] == []


def test_whole_numbers_hold_their_clamp_within_bounds() -> None:
    clamped = [it.type for it in PARAMETERS if isinstance(it.type, IntegerType) and it.type.clamp]
    assert clamped
    for value_type in clamped:
        assert value_type.clamp is not None
        assert value_type.minimum <= value_type.clamp[0] < value_type.clamp[1]
        assert value_type.clamp[1] <= value_type.maximum


@EACH
def test_every_option_is_used_or_marked_as_having_no_effect(parameter: Parameter) -> None:
    is_read = re.search(rf"(settings|self)\.{parameter.attribute}\b", READERS) is not None
    is_about_encodings = parameter.section is Section.ENCODINGS
    assert is_read != bool(parameter.no_effect) or (is_read and is_about_encodings)


@pytest.mark.parametrize(
    "name", [parameter.name for parameter in PARAMETERS if parameter.change is Change.HOOK]
)
def test_every_option_with_a_hook_has_it_registered(name: str) -> None:
    assert f'"{name}"' in READERS
    assert "settings.on_change(" in READERS


def test_defaults_have_the_documented_values() -> None:
    default = Parameters()
    assert (default.port, default.http_port, default.gossip_port) == (7401, 7402, 7400)
    assert (default.key_size_max_bytes, default.value_size_max_bytes) == (512, 1024 * 1024)
    assert (default.memtable_size_mb, default.table_size_mb) == (64, 64)
    assert (default.level1_size_mb, default.level_ratio) == (640, 10)
    assert default.bloom_bits_per_level == (10, 14, 20)
    assert default.compaction_style is CompactionStyle.LEVELED
    assert default.wal_archive_retention_days == 7
    assert (default.cluster_replicas, default.phi_suspect, default.phi_threshold) == (3, 1.0, 8.0)


def test_by_default_only_this_machine_can_connect() -> None:
    default = Parameters()
    assert default.bind == default.http_bind == ("127.0.0.1",)
    assert default.protected_mode


def test_a_redis_conf_brings_the_limits_of_redis() -> None:
    defaults = {it.attribute: it.redis_default for it in PARAMETERS}
    assert defaults["key_size_max_bytes"] == defaults["value_size_max_bytes"] == 512 << 20
    assert defaults["port"] == 6379


@pytest.mark.parametrize("kind", ["hash", "zset"])
def test_old_names_of_redis_are_aliases(kind: str) -> None:
    for subject in ("entries", "value"):
        parameter = find(f"{kind}-max-ziplist-{subject}")
        assert parameter is not None
        assert parameter.name == f"{kind}-max-listpack-{subject}"


def test_seeds_are_given_with_commas_or_blanks() -> None:
    seeds = ("a:7400", "10.0.0.2", "[::1]:7500")
    assert load(["--seeds", "a:7400,10.0.0.2,[::1]:7500"]).seeds == seeds
    assert load(["--seeds", *seeds]).seeds == seeds


def test_the_cluster_secret_is_hidden() -> None:
    settings = Settings(cluster_secret=b"s3cret")
    assert settings.shown(b"cluster-secret") is None
    with pytest.raises(ChangeError):
        settings.change([(b"cluster-secret", b"x")])


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("cluster-redirects", "yes"),
        ("cluster-require-full-coverage", "yes"),
        ("cluster-forward-timeout", "100"),
    ],
)
def test_how_a_node_answers_can_change_at_run_time(name: str, value: str) -> None:
    settings = Settings()
    settings.change([(name.encode(), value.encode())])
    parameter = find(name)
    assert parameter is not None
    assert parameter.type.format(settings.value(parameter)) == value
