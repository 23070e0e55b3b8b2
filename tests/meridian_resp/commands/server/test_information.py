import os
from pathlib import Path
from typing import Any

import attrs
import pytest

from meridian_resp import REDIS_VERSION
from meridian_resp.commands.server.information import (
    SECTIONS,
    USUAL_SECTIONS,
    InfoState,
    ProcessFigures,
    human,
    information_text,
    percentile_usec,
    process_figures,
    sections_named,
)
from meridian_resp.config.choices import EvictionPolicy
from meridian_resp.config.settings import Settings
from meridian_resp.session.statistics import (
    CommandStatistics,
    DatabaseStatistics,
    ServerStatistics,
)
from storage import StorageStatistics
from storage.statistics import LevelStatistics
from tests.harness.fake_server import ServerRunner


def test_info_is_one_text() -> None:
    """A bulk string in RESP2, a verbatim one in RESP3; the usual sections without a word."""
    runner = ServerRunner()
    text = runner.run("info")
    assert text.startswith(b"$")
    assert b"\r\n# Server\r\nredis_version:" in text
    assert b"# Commandstats" not in text
    assert b"# Commandstats" in runner.run("info all")
    assert runner.run("info Cluster") == b"$30\r\n# Cluster\r\ncluster_enabled:0\r\n\r\n"
    assert runner.run("info foo") == b"$0\r\n\r\n"
    assert runner.resp3().run("info foo") == b"=4\r\ntxt:\r\n"


def test_info_shows_this_process() -> None:
    text = ServerRunner().run("info memory cpu").decode()
    fields = dict(line.split(":", 1) for line in text.split("\r\n") if ":" in line)
    assert int(fields["used_memory"]) > 1 << 20
    assert float(fields["used_cpu_user"]) > 0


SERVER = ServerStatistics(
    version="0",
    run_id="ab" * 20,
    uptime_s=90000.5,
    connected_clients=3,
    commands_processed=12,
    errors_by_code={"WRONGTYPE": 1, "ERR": 4},
    cache_bytes=100,
    databases=(
        DatabaseStatistics(index=0, keys=5, expiring=2, ttl_ms_average=70),
        DatabaseStatistics(index=1),
        DatabaseStatistics(index=9, keys=1),
    ),
    duration_bounds_s=(0.00001, 0.001),
    commands=(
        CommandStatistics(
            name="config|get",
            calls_by_consistency={"ONE": 3, "ALL": 1},
            usec=10.0,
            errors=1,
            rejected=2,
            duration_buckets=(3, 1, 0),
        ),
        CommandStatistics(name="get", rejected=1, duration_buckets=(0, 0, 0)),
    ),
)
STATE = InfoState(
    now_ms=1_700_000_000_123,
    settings=Settings(),
    server=SERVER,
    storage=StorageStatistics(
        wal_size_bytes=77,
        appended_offset=100,
        synced_offset=40,
        levels=(LevelStatistics(0, 2, 1000), LevelStatistics(1, 3, 5000)),
    ),
    process=ProcessFigures(123, 2048, 4096, 8 << 30, 1.5, 2.25, 0.125, 0.5),
    last_save=(1_699_999_999, True),
    is_saving=False,
    is_supervised=False,
    system="Linux 6.1 x86_64",
    executable="/usr/bin/meridian",
)


def fields(section: str, **changes: Any) -> dict[str, str]:
    """The fields of a section, with some inputs changed."""
    text = information_text(attrs.evolve(STATE, **changes), [section])
    lines = text.split("\r\n")
    assert lines[0] == f"# {SECTIONS[section][0]}"
    assert lines[-1] == ""
    return dict(line.split(":", 1) for line in lines[1:-1])


def test_sections_are_separated_by_a_blank_line() -> None:
    text = information_text(STATE, ["cluster", "foo", "modules"])
    assert text.startswith("# Modules\r\nmodule:name=search,ver=21000,")
    assert text.endswith("]\r\n\r\n# Cluster\r\ncluster_enabled:0\r\n")
    assert information_text(STATE, ["foo"]) == ""


@pytest.mark.parametrize("section", SECTIONS)
def test_every_line_is_a_name_and_a_value(section: str) -> None:
    text = information_text(STATE, [section])
    lines = text.split("\r\n")[1:-1]
    names = [line.partition(":")[0] for line in lines]
    assert len(names) == len(set(names)) or set(names) == {"module"}
    assert all(line.index(":") > 0 for line in lines)
    assert "None" not in text


def test_info_has_the_fields_that_client_libraries_check() -> None:
    server = fields("server")
    assert server["redis_version"] == REDIS_VERSION
    assert server["redis_mode"] == "standalone"
    assert server["tcp_port"] == "7401"
    assert server["run_id"] == "ab" * 20
    assert (server["uptime_in_seconds"], server["uptime_in_days"]) == ("90000", "1")
    assert server["server_time_usec"] == "1700000000123000"
    assert server["config_file"] == ""
    assert fields("persistence")["loading"] == "0"
    assert fields("replication")["role"] == "master"
    assert fields("replication")["connected_slaves"] == "0"
    assert fields("server", is_supervised=True)["process_supervised"] == "systemd"


def test_figures_that_are_not_counted_are_left_out() -> None:
    """A dashboard would show a constant 0 as a measurement."""
    assert not fields("clients").keys() & {"cluster_connections", "clients_in_timeout_table"}
    assert not fields("stats").keys() & {
        "total_net_repl_input_bytes",
        "total_net_repl_output_bytes",
        "slave_expires_tracked_keys",
    }


def test_the_limit_of_memory_is_shown() -> None:
    settings = Settings(maxmemory_bytes=1 << 30, maxmemory_policy=EvictionPolicy.ALLKEYS_LRU)
    memory = fields("memory", settings=settings)
    assert (memory["maxmemory"], memory["maxmemory_policy"]) == (str(1 << 30), "allkeys-lru")
    assert fields("cluster") == {"cluster_enabled": "0"}


def test_memory_is_that_of_the_process() -> None:
    memory = fields("memory")
    assert memory["used_memory"] == "2048"
    assert memory["used_memory_human"] == "2.00K"
    assert memory["used_memory_peak_perc"] == "50.00%"
    assert (memory["used_memory_dataset"], memory["used_memory_overhead"]) == ("100", "1948")
    unknown = ProcessFigures(1, 0, 0, 0, 0.0, 0.0, 0.0, 0.0)
    assert fields("memory", process=unknown)["used_memory_peak_perc"] == "0.00%"


def test_persistence_in_the_terms_of_the_engine() -> None:
    persistence = fields("persistence")
    assert persistence["rdb_last_save_time"] == "1699999999"
    assert persistence["rdb_last_bgsave_status"] == "ok"
    assert persistence["aof_enabled"] == "1"
    assert persistence["aof_last_write_status"] == "ok"
    assert persistence["meridian_wal_unsynced_bytes"] == "60"
    assert (persistence["meridian_tables"], persistence["meridian_table_bytes"]) == ("5", "6000")
    failed = fields(
        "persistence",
        storage=StorageStatistics(refusal="disk full"),
        last_save=(5, False),
        is_saving=True,
    )
    assert failed["aof_last_write_status"] == "err"
    assert failed["rdb_last_bgsave_status"] == "err"
    assert failed["rdb_bgsave_in_progress"] == "1"
    assert failed["meridian_writes_refused"] == "disk full"


def test_rates_are_zero_before_the_first_sample() -> None:
    stats = fields("stats")
    assert stats["total_commands_processed"] == "12"
    assert stats["total_error_replies"] == "5"
    assert stats["instantaneous_ops_per_sec"] == "0"
    sampled = attrs.evolve(
        SERVER, commands_per_s=10.6, input_bytes_per_s=2048.0, output_bytes_per_s=512.0
    )
    stats = fields("stats", server=sampled)
    assert stats["instantaneous_ops_per_sec"] == "11"
    assert stats["instantaneous_input_kbps"] == "2.00"
    assert stats["instantaneous_output_kbps"] == "0.50"


def test_statistics_per_command_error_and_database() -> None:
    assert fields("commandstats") == {
        "cmdstat_config|get": (
            "calls=4,usec=10,usec_per_call=2.50,rejected_calls=2,failed_calls=1"
        ),
        "cmdstat_get": "calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0",
    }
    assert fields("errorstats") == {"errorstat_ERR": "count=4", "errorstat_WRONGTYPE": "count=1"}
    assert fields("latencystats") == {
        "latency_percentiles_usec_config|get": "p50=10.000,p99=1000.000,p99.9=1000.000"
    }
    assert fields("keyspace") == {
        "db0": "keys=5,expires=2,avg_ttl=70",
        "db9": "keys=1,expires=0,avg_ttl=0",
    }
    assert fields("cpu")["used_cpu_user"] == "2.250000"


def test_percentiles_beyond_the_last_bound_are_the_last_bound() -> None:
    slow = CommandStatistics(name="x", duration_buckets=(1, 0, 9))
    assert percentile_usec(slow, (0.001, 0.01), "50") == 10_000.0
    assert percentile_usec(slow, (0.001, 0.01), "10") == 1_000.0


def test_readable_sizes() -> None:
    sizes = (0, 1023, 1024, 1187752, 25276502016, 2**60)
    written = [human(size) for size in sizes]
    assert written == ["0B", "1023B", "1.00K", "1.13M", "23.54G", "1024.00P"]


def test_words_for_several_sections() -> None:
    """The default is `default`; `all` and `everything` select all sections, in any case."""
    assert sections_named([]) == USUAL_SECTIONS == sections_named(["DEFAULT"])
    assert set(sections_named(["all"])) == set(SECTIONS) == set(sections_named(["Everything"]))
    assert set(SECTIONS) - set(USUAL_SECTIONS) == {"commandstats", "latencystats"}
    assert sections_named(["CPU", "cpu", "foo"]) == ("cpu", "foo")


def test_figures_of_this_process() -> None:
    figures = process_figures()
    assert figures.process_id == os.getpid()
    assert 1 << 20 < figures.resident_bytes <= figures.resident_bytes_peak
    assert figures.resident_bytes < figures.machine_bytes
    assert figures.user_s > 0


def test_memory_figures_are_parsed_from_proc(tmp_path: Path) -> None:
    (tmp_path / "self").mkdir()
    (tmp_path / "self" / "status").write_text(
        "Name:\tx\nVmRSS:\t  12 kB\nThreads: 3\nVmHWM: 7 kB\n"
    )
    (tmp_path / "meminfo").write_text("MemTotal:  100 kB\nMemFree: -\n")
    figures = process_figures(tmp_path)
    assert (figures.resident_bytes, figures.resident_bytes_peak) == (12 << 10, 12 << 10)
    assert figures.machine_bytes == 100 << 10


def test_without_proc_memory_is_unknown(tmp_path: Path) -> None:
    figures = process_figures(tmp_path)
    assert (figures.resident_bytes, figures.machine_bytes) == (0, 0)
