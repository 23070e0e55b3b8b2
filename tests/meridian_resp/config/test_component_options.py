"""The options of storage engine and cluster node."""

import enum
import socket

import attrs
import pytest

from cluster.identity import Endpoint
from cluster.membership.node_metadata import Role
from cluster.options import ControlOptions, TlsFiles
from meridian_resp import __version__
from meridian_resp.config import choices
from meridian_resp.config.choices import AppendFsync, CompactionStyle, Compression
from meridian_resp.config.component_options import (
    CHANGEABLE_STORAGE_OPTIONS,
    cluster_options,
    gossip_host,
    listening_endpoint,
    storage_options,
)
from meridian_resp.config.errors import StartError
from meridian_resp.config.loading import load
from meridian_resp.config.parameters import find
from meridian_resp.config.settings import Settings
from meridian_resp.config.values import IntegerType, MemoryType
from storage.options import CompactionStrategy, FsyncPolicy, StorageOptions


def test_a_node_announces_its_first_bind_address() -> None:
    settings = Settings(bind=("10.0.0.1", "127.0.0.1"))
    assert listening_endpoint(settings) == Endpoint("10.0.0.1", 7400)
    assert cluster_options(settings).announced == Endpoint("10.0.0.1", 7400)


def test_a_node_behind_nat_announces_the_configured_address() -> None:
    settings = Settings(
        bind=("*",),
        cluster_announce_ip="192.0.2.1",
        cluster_announce_bus_port=17400,
        cluster_announce_port=17401,
    )
    assert listening_endpoint(settings) == Endpoint("0.0.0.0", 7400)
    assert cluster_options(settings).announced == Endpoint("192.0.2.1", 17400)
    assert cluster_options(settings).metadata.client_port == 17401


def test_a_name_to_listen_at_is_looked_up() -> None:
    options = cluster_options(Settings(bind=("localhost",)))
    assert options.listening.host in ("127.0.0.1", "::1")
    assert options.announced == options.listening


def test_identity_and_protection_reach_the_node() -> None:
    settings = Settings(
        dir="d",
        cluster_name="c",
        cluster_secret=b"s",
        cluster_tls_cert_file="cert",
        cluster_tls_key_file="key",
        cluster_tls_ca_cert_file="ca",
    )
    options = cluster_options(settings)
    assert (options.data_directory, options.cluster_name, options.secret) == ("d", "c", b"s")
    assert options.tls == TlsFiles("cert", "key", "ca")
    assert cluster_options(Settings()).tls is None


def test_a_seed_without_a_port_is_at_our_own() -> None:
    settings = Settings(gossip_port=9000, seeds=("a", "b:1", "[::1]", "::2"))
    assert cluster_options(settings).control.seeds == (
        Endpoint("a", 9000),
        Endpoint("b", 1),
        Endpoint("::1", 9000),
        Endpoint("::2", 9000),
    )


def test_a_machine_is_called_like_its_host() -> None:
    assert cluster_options(Settings()).metadata.machine == socket.gethostname()[:64]
    assert cluster_options(Settings(machine="m1")).metadata.machine == "m1"


def test_node_metadata_comes_from_the_settings() -> None:
    settings = Settings(
        port=7, datacenter="d", rack="r", capacity_weight=2.5, roles=Role.STORAGE, machine="m"
    )
    metadata = cluster_options(settings).metadata
    assert (metadata.datacenter, metadata.rack, metadata.machine) == ("d", "r", "m")
    assert (metadata.capacity_weight, metadata.roles, metadata.client_port) == (
        2.5,
        Role.STORAGE,
        7,
    )
    assert metadata.software_version == __version__


def test_every_choice_reaches_the_control_plane() -> None:
    options = cluster_options(
        Settings(
            phi_suspect=2.0,
            phi_threshold=12.0,
            seeds=("a:1",),
            cluster_replicas=5,
            cluster_bootstrap=True,
            auto_rebalance=False,
            rebalance_settle_s=9,
        )
    ).control
    assert (options.phi.threshold_suspected, options.phi.threshold_dead) == (2.0, 12.0)
    assert options.seeds == (Endpoint("a", 1),)
    assert (options.bootstrap.replicas, options.bootstrap.is_bootstrap) == (5, True)
    assert (options.is_auto_rebalance, options.rebalance_settle_s) == (False, 9.0)


def test_defaults_are_those_of_the_control_plane() -> None:
    assert cluster_options(Settings()).control == ControlOptions()


def test_the_transport_accepts_all_valid_settings() -> None:
    parameter = find("peer-queue-max")
    assert parameter is not None
    assert isinstance(parameter.type, MemoryType)
    least = parameter.type.minimum
    options = cluster_options(Settings(peer_queue_max_bytes=least))
    assert options.transport.queue_bytes_max == least


@pytest.mark.parametrize(
    ("bind", "own", "host"),
    [
        (("127.0.0.1", "10.0.0.1"), "", "127.0.0.1"),
        (("-::1",), "", "::1"),
        (("*",), "", "0.0.0.0"),
        (("127.0.0.1",), "10.0.0.1", "10.0.0.1"),
        ((), "", ""),
    ],
)
def test_gossip_listens_where_clients_do(bind: tuple[str, ...], own: str, host: str) -> None:
    assert gossip_host(Settings(bind=bind, gossip_bind=own, protected_mode=False)) == host


def test_the_gossip_port_can_follow_the_client_port() -> None:
    options = cluster_options(Settings(port=7000, gossip_port=0, seeds=("10.0.0.1",)))
    assert options.announced.port == 17000
    assert options.control.seeds == (Endpoint("10.0.0.1", 17000),)


def test_a_node_on_all_addresses_begins_with_the_one_towards_its_seeds() -> None:
    settings = Settings(bind=("*",), protected_mode=False, seeds=("db1", "127.0.0.9"))
    options = cluster_options(settings)
    assert options.listening.host == "0.0.0.0"
    assert options.announced.host == "127.0.0.1"
    assert options.learns_address
    assert not cluster_options(Settings()).learns_address


def test_defaults_are_those_of_the_engine() -> None:
    ours = storage_options(Settings(dir="somewhere"))
    own = StorageOptions("somewhere")
    names = [field.name for field in attrs.fields(StorageOptions)]
    differing = {name for name in names if getattr(ours, name) != getattr(own, name)}
    assert differing <= {"compaction_throughput_mb"}


def test_every_choice_reaches_the_engine() -> None:
    for word in AppendFsync:
        assert storage_options(Settings(appendfsync=word)).fsync is FsyncPolicy(word.value)
    for style in CompactionStyle:
        options = storage_options(Settings(compaction_style=style))
        assert options.compaction is CompactionStrategy(style.value)


def test_a_level_of_compression_holds_only_with_compression() -> None:
    settings = Settings(compression_level=9)
    assert storage_options(settings).compression_level == 0
    settings.compression = Compression.ZSTD
    assert storage_options(settings).compression_level == 9


NUMBERS = {
    "memtable-size-mb": "memtable_size_mb",
    "wal-archive-retention-days": "wal_archive_days",
    "wal-archive-backlog-mb": "wal_archive_backlog_mb",
    "replication-backlog-mb": "replication_backlog_mb",
    "sealed-memtables-max": "sealed_memtables_max",
    "level0-compaction-tables": "level0_compaction_tables",
    "table-size-mb": "table_size_mb",
    "level1-size-mb": "level1_size_mb",
    "level-ratio": "level_ratio",
    "block-cache-size-mb": "cache_size_mb",
    "compaction-throughput-mb": "compaction_throughput_mb",
    "compaction-workers": "workers",
    "disk-reserve-mb": "disk_reserve_mb",
}


@pytest.mark.parametrize("name", NUMBERS)
def test_the_engine_accepts_all_valid_settings(name: str) -> None:
    parameter = find(name)
    assert parameter is not None
    assert isinstance(parameter.type, IntegerType)
    for number in (parameter.type.minimum, parameter.type.maximum):
        settings = Settings()
        setattr(settings, parameter.attribute, number)
        assert getattr(storage_options(settings), NUMBERS[name]) == number


def test_changeable_names_are_parameters() -> None:
    for name in CHANGEABLE_STORAGE_OPTIONS:
        Settings().on_change(name, lambda: None)


SETS = [
    member
    for member in vars(choices).values()
    if isinstance(member, type) and issubclass(member, enum.StrEnum) and len(member)
]


@pytest.mark.parametrize("words", SETS, ids=lambda words: str(words.__name__))
def test_words_are_found_in_any_case(words: type[enum.StrEnum]) -> None:
    assert len({str(word).lower() for word in words}) == len(words)


def test_words_of_storage_are_known_here() -> None:
    assert {str(word) for word in choices.AppendFsync} == {it.value for it in FsyncPolicy}
    styles = {str(word) for word in choices.CompactionStyle}
    assert styles == {it.value for it in CompactionStrategy}


@pytest.mark.parametrize("option", ["gossip-bind", "http-bind", "bind", "cluster-announce-ip"])
@pytest.mark.parametrize("host", ["a..b", "x" * 64 + ".example", "::1%a..b"])
def test_a_host_that_no_resolver_accepts_is_refused(option: str, host: str) -> None:
    load([f"--{option}", "x" * 63 + ".example"])
    with pytest.raises(StartError, match=f"--{option} must be"):
        load([f"--{option}", host])
