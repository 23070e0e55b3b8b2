import attrs
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.commands.server.latency import (
    COLUMNS,
    ROWS,
    age_label,
    doctor_text,
    graph_text,
)
from meridian_resp.session.latency import LatencyMonitor, LatencySample
from meridian_resp.session.statistics import CommandStatistics, ServerStatistics
from tests.harness.command_runner import START_MS
from tests.harness.fake_server import ServerRunner

NOW_S = START_MS // 1000


def with_spikes() -> ServerRunner:
    """Two spikes of one event and one of another, the last of them right now."""
    runner = ServerRunner()
    runner.fake.latency.add("command", NOW_S - 60, 20)
    runner.fake.latency.add("command", NOW_S, 10)
    runner.fake.latency.add("fast-command", NOW_S, 5)
    return runner


def test_latest_and_history() -> None:
    """Latest: name, time, duration, worst; history: every sample, oldest first."""
    runner = with_spikes()
    assert runner.run("latency latest") == (
        b"*2\r\n*4\r\n$7\r\ncommand\r\n:%d\r\n:10\r\n:20\r\n"
        b"*4\r\n$12\r\nfast-command\r\n:%d\r\n:5\r\n:5\r\n" % (NOW_S, NOW_S)
    )
    assert runner.run("latency history command") == (
        b"*2\r\n*2\r\n:%d\r\n:20\r\n*2\r\n:%d\r\n:10\r\n" % (NOW_S - 60, NOW_S)
    )
    assert runner.run("latency history foo") == b"*0\r\n"


def test_reset_counts_events() -> None:
    runner = with_spikes()
    assert runner.run("latency reset command foo") == b":1\r\n"
    assert runner.run("latency reset") == b":1\r\n"
    assert runner.run("latency latest") == b"*0\r\n"


def test_graph_and_doctor_are_texts() -> None:
    runner = with_spikes()
    assert b"command - high 20 ms, low 10 ms (all time high 20 ms)\n" in runner.run(
        "latency graph command"
    )
    assert runner.run("latency graph foo") == b"-ERR No samples available for event 'foo'\r\n"
    assert b"1. command: 2 latency spikes" in runner.run("latency doctor")
    assert runner.resp3().run("latency doctor").startswith(b"=")


def test_histogram_cumulates() -> None:
    """Empty buckets are omitted. Calls above the last bound count only in the total."""
    runner = ServerRunner()
    runner.fake.server_statistics = ServerStatistics(
        version="0",
        duration_bounds_s=(0.00001, 0.0001, 0.001),
        commands=(
            CommandStatistics(name="get", duration_buckets=(3, 0, 2, 1)),
            CommandStatistics(name="config|get", duration_buckets=(0, 1, 0, 0)),
            CommandStatistics(name="config|set", duration_buckets=(1, 0, 0, 0)),
            CommandStatistics(name="set", duration_buckets=(0, 0, 0, 0)),
        ),
    )
    get = (
        b"$3\r\nget\r\n*4\r\n$5\r\ncalls\r\n:6\r\n$14\r\nhistogram_usec\r\n"
        b"*4\r\n:10\r\n:3\r\n:1000\r\n:5\r\n"
    )
    assert runner.run("latency histogram get") == b"*2\r\n" + get
    assert runner.run("latency histogram GET foo set") == b"*2\r\n" + get
    assert runner.run("latency histogram").startswith(b"*6\r\n" + get)
    assert runner.run("latency histogram config").startswith(b"*4\r\n$10\r\nconfig|get\r\n")
    assert runner.run("latency histogram foo") == b"*0\r\n"
    runner.fake.server_statistics = attrs.evolve(runner.fake.server_statistics, commands=())
    assert runner.resp3().run("latency histogram") == b"%0\r\n"


def test_an_unknown_subcommand_is_refused() -> None:
    reply = ServerRunner().run("latency foo")
    assert reply == b"-ERR unknown subcommand 'foo'. Try LATENCY HELP.\r\n"


def test_one_sample_is_drawn_as_redis_draws_it() -> None:
    text = graph_text("command", [LatencySample(100, 10)], 12, 100)
    assert text == (
        "command - high 10 ms, low 10 ms (all time high 12 ms)\n" + "-" * 80 + "\n"
        " \n \n \n_\n \n0\ns\n"
    )


def test_heights_follow_durations() -> None:
    samples = [LatencySample(100 + number, 10 * number) for number in range(3)]
    lines = graph_text("x", samples, 20, 103).split("\n")
    assert lines[2:6] == ["  #", " _|", " ||", "_||"]
    assert lines[7:9] == ["321", "sss"]


@given(st.lists(st.integers(1, 10**6), min_size=1, max_size=160))
def test_the_picture_has_its_size(durations: list[int]) -> None:
    samples = [LatencySample(number, one) for number, one in enumerate(durations)]
    lines = graph_text("x", samples, 1, len(durations)).split("\n")
    width = min(len(durations), COLUMNS)
    assert all(len(line) == width for line in lines[2 : 2 + ROWS + 1])
    ground = lines[1 + ROWS]
    assert " " not in ground


def test_ages_in_their_largest_unit() -> None:
    ages = [age_label(age_s) for age_s in (-5, 59, 60, 3599, 3600, 86399, 86400, 10**6)]
    assert ages == ["0s", "59s", "1m", "59m", "1h", "23h", "1d", "11d"]


def test_the_doctor_says_why_there_is_nothing() -> None:
    off = doctor_text({}, 0, threshold_ms=0, slow_log_usec=0)
    assert "CONFIG SET latency-monitor-threshold" in off
    assert "100 ms" in doctor_text({}, 0, threshold_ms=100, slow_log_usec=0)


def test_the_doctor_sums_up_and_advises() -> None:
    monitor = LatencyMonitor()
    monitor.add("command", 90, 10)
    monitor.add("command", 95, 30)
    text = doctor_text(monitor.events, 100, threshold_ms=0, slow_log_usec=-1)
    assert (
        "1. command: 2 latency spikes (average 20ms, mean deviation 10ms, period 5.00 sec). "
        "Worst all time event 30ms." in text
    )
    assert "slow log is off" in text
    assert "slow log is off" not in doctor_text(
        monitor.events, 100, threshold_ms=0, slow_log_usec=0
    )
    monitor.reset()
    monitor.add("fast-command", 1, 1)
    fast = doctor_text(monitor.events, 1, threshold_ms=1, slow_log_usec=0)
    assert "free processor cores" in fast
    monitor.reset()
    monitor.add("eviction-cycle", 1, 1)
    other = doctor_text(monitor.events, 1, threshold_ms=1, slow_log_usec=0)
    assert "Look at what else runs" in other
