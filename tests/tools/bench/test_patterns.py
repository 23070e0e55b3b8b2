import shutil

import pytest

from tools.bench import patterns
from tools.bench.servers import redis_server


@pytest.mark.process
@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")
def test_the_cache_is_written_many_times_over() -> None:
    settings = patterns.Settings(requests=100, workers=3, cache_mb=3, settle_s=0)
    with redis_server("redis-server", None) as server:
        rows = patterns.measure([server], settings).splitlines()[2:]
    figures = {name.strip(): float(value) for name, value in (row.rsplit(" ", 1) for row in rows)}
    assert figures["release it by EVALSHA, us of CPU"] > 0
    assert figures["cache: written, MB"] > 30 and 20 < figures["cache: hits, %"] < 80
