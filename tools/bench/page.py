"""`meridian-bench page`: writes all measurements as a Markdown page, docs/performance.md.

The page is generated completely, so every figure on it was measured on the machine, with the
versions and at the date that it names.
"""

from collections.abc import Sequence

import attrs

from tools.bench import compare, growth, idle, mixed, redis_benchmark, report

CONNECTIONS = 10_000
QUICK_CONNECTIONS = 500
IDLE_SECONDS = 5
KEYS = 1_000_000
QUICK_KEYS = 20_000

INTRODUCTION = """\
# Performance

<!-- Written by `meridian-bench page --output docs/performance.md`. Do not edit. -->

Comparison with redis-server on the same machine. The most important figure is the CPU time per
operation, since it shows how much one core can do. [Benchmarking](benchmarking.md) explains the
columns and how to measure your own machine.
"""
QUICK_WARNING = """
**These figures are from a quick run and not precise.**
"""


def measure(settings: compare.Settings, *, quick: bool) -> str:
    """Runs all measurements (some minutes) and returns the page.

    Raises:
        BenchmarkError: a measurement failed.
    """
    comparison = compare.compare(settings)
    idle_result = idle.measure(
        redis=settings.redis,
        meridian=settings.meridian,
        connections=QUICK_CONNECTIONS if quick else CONNECTIONS,
        seconds=1 if quick else IDLE_SECONDS,
        core=settings.server_core,
        extra=settings.meridian_options,
    )
    mixed_result = mixed.measure(mixed_settings(settings, quick=quick))
    growth_settings = growth.Settings(
        sizes=growth.SIZES[:2] if quick else growth.SIZES,
        seconds=0.02 if quick else 0.3,
        server_core=settings.server_core,
        load_core=settings.load_core,
        extra=settings.meridian_options,
    )
    sections = growth_sections(growth.measure(growth_settings))
    if not quick and settings.driver != compare.OWN:
        # One short round, because further pops would find their collections empty.
        every = attrs.evolve(
            settings, tests=redis_benchmark.TESTS, value_bytes=3, requests=50_000, rounds=1
        )
        sections += "\n" + default_tests_section(compare.compare(every))
    return page(comparison, idle_result, mixed_result, quick=quick) + "\n" + sections


def default_tests_section(result: compare.Comparison) -> str:
    cells = [["test", "P", "redis CPU us/op", "meridian CPU us/op", "meridian / redis"]]
    for row in result.rows:
        redis, meridian = row.redis.cpu_us, row.meridian.cpu_us
        if redis and meridian:
            figures = map("{:.2f}".format, (redis, meridian, meridian / redis))
            cells.append([row.test.upper(), str(row.pipeline), *figures])
    return section("The default tests of redis-benchmark", report.head(result), cells)


def growth_sections(result: growth.GrowthResult) -> str:
    return "\n".join([section(*table) for table in growth.tables(result)])


def mixed_settings(settings: compare.Settings, *, quick: bool) -> mixed.Settings:
    """Returns the settings of the mixed measurement for the same servers and cores."""
    return mixed.Settings(
        server="meridian",
        redis=settings.redis,
        meridian=settings.meridian,
        clients=20,
        rate=2000,
        seconds=1 if quick else 5,
        keys=QUICK_KEYS if quick else KEYS,
        phases=mixed.PHASES,
        server_core=settings.server_core,
        load_core=settings.load_core,
        extra=settings.meridian_options,
    )


def page(
    comparison: compare.Comparison,
    idle_result: idle.IdleResult,
    mixed_result: mixed.MixedResult,
    *,
    quick: bool,
) -> str:
    parts = [
        INTRODUCTION + (QUICK_WARNING if quick else ""),
        "## Comparison with redis-server\n",
        report.as_markdown(comparison),
        section("Idle connections", idle.head(idle_result), idle.cells(idle_result)),
        section(
            "Effect of noisy clients",
            mixed.head(mixed_result),
            mixed.cells(mixed_result),
        ),
    ]
    return "\n".join(parts)


def section(title: str, head: Sequence[str], cells: Sequence[Sequence[str]]) -> str:
    """Formats a title, the test conditions as a list, and a table."""
    lines = [f"\n## {title}\n", *(f"- {line}" for line in head), ""]
    return "\n".join([*lines, *report.markdown_table(cells[0], cells[1:])])
