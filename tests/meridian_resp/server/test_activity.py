"""The history of throughput and latency on the status page."""

from meridian_resp.server.activity import COMMANDS_MAX, INTERVALS_MAX, Activity
from meridian_resp.session.statistics import DURATION_BOUNDS_S, CommandStatistics


def calls(name: str, fast: int, slow: int = 0, endless: int = 0) -> CommandStatistics:
    """Fast calls take 0.5 to 1 ms, slow ones 50 to 100 ms."""
    buckets = [{0.001: fast, 0.1: slow}.get(bound, 0) for bound in DURATION_BOUNDS_S]
    return CommandStatistics(name=name, duration_buckets=(*buckets, endless))


def test_each_interval_shows_only_its_own_calls() -> None:
    activity = Activity()
    activity.sample(5, [calls("get", 100)])
    assert activity.document()["at_s"] == [5]
    activity.sample(10, [calls("get", 100)])
    activity.sample(20, [calls("get", 100, 50), calls("keys", 0, endless=10)])
    get, keys = activity.document()["commands"]
    assert get["per_s"] == [20, 0, 5]
    assert get["p50_s"] == [0.00075, None, 0.075]
    assert (get["calls"], get["overall_p50_s"]) == (150, 0.000875)
    assert keys["p99_s"] == [None, None, DURATION_BOUNDS_S[-1]]
    assert activity.document()["total"]["per_s"] == [20, 0, 6]


def test_reset_of_the_counters_gives_no_negative_rate() -> None:
    activity = Activity()
    activity.sample(5, [calls("get", 100)])
    activity.sample(10, [calls("get", 10)])
    assert activity.document()["total"]["per_s"] == [20, 2]


def test_history_is_bounded_and_the_total_includes_rare_commands() -> None:
    activity = Activity()
    for second in range(1, 100):
        activity.sample(second, [calls(f"c{rate}", second * rate) for rate in range(30)])
    document = activity.document()
    assert document["total"]["per_s"] == [sum(range(30))] * INTERVALS_MAX
    assert (len(document["commands"]), document["commands"][0]["name"]) == (COMMANDS_MAX, "c29")
