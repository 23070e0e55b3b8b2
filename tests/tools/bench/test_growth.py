"""`meridian-bench growth` against a real server."""

from tools.bench import growth


def test_every_command_is_measured_at_every_size() -> None:
    settings = growth.Settings(sizes=(20, 1500), seconds=0.005, server_core=None, load_core=None)
    result = growth.measure(settings)
    assert all(len(cost.cpu_us) == 2 for cost in result.costs)
    assert all(delay.seconds > 0 for delay in result.delays)
    text = growth.as_text(result)
    assert "1,500" in text and "HGET k e0 (not cached)" in text
