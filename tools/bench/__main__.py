"""The command line of `meridian-bench`."""

import argparse
import math
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from types import FrameType

from tools.bench import (
    cluster,
    compare,
    etcd,
    growth,
    idle,
    mixed,
    moves,
    page,
    patterns,
    plot,
    profiles,
    redis_benchmark,
    report,
    workload,
)
from tools.bench.machine import cores_for_measuring
from tools.bench.servers import BenchmarkError, meridian_server, redis_server, running_address
from tools.connection import Address, ConnectionLost, ErrorReply
from tools.ctl.general import PASSWORD_VARIABLE, address

EXAMPLES = """\
examples:
  meridian-bench run --server db1:7401        reads, writes and scans on a running server
  meridian-bench run --profile cache --plot cache.svg
  meridian-bench cluster                      three nodes at each consistency level, and etcd
  meridian-bench compare                      both servers, SET and GET, pipelines 1 and 16
  meridian-bench compare --quick              the same in a few seconds, less precise
  meridian-bench compare --json > today.json  machine-readable
  meridian-bench compare --redis-server /opt/redis/bin/redis-server --pipeline 1,16,64
  meridian-bench compare --meridian 127.0.0.1:7401 --tests get
  meridian-bench idle --connections 10000     memory and CPU of idle connections
  meridian-bench mixed                        latency of normal clients next to noisy ones
  meridian-bench growth                       commands on 100 to 1,000,000 elements
  meridian-bench page --output docs/performance.md    all measurements as a Markdown page
"""
QUICK_REQUESTS = 50_000
REQUESTS = 400_000


def main(arguments: Sequence[str] | None = None) -> int:
    """Returns the exit code: 0 success, 1 failure, 2 wrong arguments, 130 interrupted.

    SIGINT, SIGTERM and SIGHUP also stop the servers that were started and delete the keys of a
    run, through their context managers.
    """
    options = parser().parse_args(arguments)
    signal.signal(signal.SIGTERM, stop)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as under nohup
        signal.signal(signal.SIGHUP, stop)
    try:
        text: str = options.run(options)
    except (BenchmarkError, ConnectionLost, ErrorReply, OSError) as error:
        print(f"meridian-bench: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("meridian-bench: stopped", file=sys.stderr)
        return 130
    if not options.output:
        print(text)
        return 0
    try:
        options.output.write_text(text + "\n", encoding="utf-8")
    except OSError as error:
        print(text)
        print(f"meridian-bench: {options.output}: {error.strerror}", file=sys.stderr)
        return 1
    return 0


def stop(number: int, frame: FrameType | None) -> None:
    """Handles SIGTERM and SIGHUP like Ctrl-C."""
    # When a terminal closes, both the shell and the kernel may send SIGHUP.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    raise KeyboardInterrupt


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(
        prog="meridian-bench",
        description="Measures a running server, or compares Meridian with redis-server and etcd.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    measurements = top.add_subparsers(required=True, metavar="MEASUREMENT")
    add_run(measurements.add_parser("run", help="a typical load on a server that already runs"))
    add_cluster(measurements.add_parser("cluster", help="each consistency level, beside etcd"))
    add_moves(measurements.add_parser("moves", help="nodes join, leave and return under load"))
    add_compare(measurements.add_parser("compare", help="Meridian and redis-server, in turn"))
    add_idle(measurements.add_parser("idle", help="memory and CPU of idle connections"))
    add_mixed(
        measurements.add_parser("mixed", help="latency of normal clients next to noisy ones")
    )
    add_growth(measurements.add_parser("growth", help="commands on small and large collections"))
    add_page(measurements.add_parser("page", help="compare, idle, mixed, growth as Markdown"))
    add_patterns(measurements.add_parser("patterns", help="locks, workers and a full cache"))
    return top


def add_run(command: argparse.ArgumentParser) -> None:
    add = command.add_argument
    add(
        "--server",
        type=address,
        default=Address(),
        metavar="HOST:PORT",
        help="default %(default)s",
    )
    add(
        "--password",
        default=os.environ.get(PASSWORD_VARIABLE, ""),
        help=f"the variable {PASSWORD_VARIABLE} is safer",
    )
    add("--profile", choices=profiles.PROFILES, default="standard", help="default standard")
    add("--seconds", type=duration, default=5, help="length of each workload (default 5)")
    add("--clients", type=positive, default=50, help="connections (default 50)")
    add("--pipeline", type=positive, default=1, help="commands per packet (default 1)")
    add("--rate", type=positive, help="operations per second (default: as many as possible)")
    add("--keys", type=positive, help="number of keys (default: that of the profile)")
    add("--value-bytes", type=positive, help="size of values (default: that of the profile)")
    add("--consistency", default="", metavar="LEVEL", help="default: that of the server")
    add("--plot", type=output_file, metavar="FILE", help="also draw the result as SVG")
    add_formats(command)
    command.set_defaults(run=run_profile)


def add_cluster(command: argparse.ArgumentParser) -> None:
    add = command.add_argument
    add("--nodes", type=positive, default=3, help="nodes to start on this machine (default 3)")
    add(
        "--levels",
        type=levels,
        default=cluster.LEVELS,
        help=f"some of: {','.join(cluster.LEVELS)} (default: all)",
    )
    add_requests(command)
    add("--keys", type=positive, default=10_000, help="number of keys (default 10,000)")
    add("--seconds", type=duration, default=3, help="length of each run (default 3)")
    add("--etcd", metavar="PATH|none", help="program to start (default: etcd, if it is installed)")
    add_option(command)
    add_formats(command)
    command.set_defaults(run=run_cluster)


def add_moves(command: argparse.ArgumentParser) -> None:
    add = command.add_argument
    add("--nodes", type=positive, default=5, help="nodes at the start (default 5)")
    add("--events", nargs="+", choices=moves.EVENTS, default=moves.EVENTS, help="(default: all)")
    add("--megabytes", type=positive, default=1024, help="size of all values (default 1,024)")
    add("--value-bytes", type=positive, default=1000, help="size of a value (default 1,000)")
    add("--rate", type=positive, default=500, help="GETs per second (default 500)")
    add("--seconds", type=duration, default=10, help="length of the quiet run (default 10)")
    add_option(command)
    add_formats(command)
    command.set_defaults(run=run_moves)


def add_page(command: argparse.ArgumentParser) -> None:
    add_load(command)
    command.add_argument("--output", type=output_file, metavar="FILE", help="write the page there")
    command.set_defaults(run=run_page)


def add_compare(command: argparse.ArgumentParser) -> None:
    add_load(command)
    add_formats(command, markdown=True)
    command.set_defaults(run=run_compare)


def add_load(command: argparse.ArgumentParser) -> None:
    default = "redis-benchmark" if redis_benchmark.is_installed() else compare.OWN
    add = command.add_argument
    add("--quick", action="store_true", help="one short round, for a first impression")
    add(
        "--requests",
        type=positive,
        help=f"requests per run (default {REQUESTS:,}; quick {QUICK_REQUESTS:,})",
    )
    add("--rounds", type=positive, help="rounds per test, servers in turn (default 3; quick 1)")
    add_requests(command, redis_benchmark.TESTS)
    add("--keys", type=positive, default=100_000, help="number of keys (default 100,000)")
    add(
        "--driver",
        choices=("redis-benchmark", compare.OWN),
        default=default,
        help=f"program that sends the load (default here: {default})",
    )
    add_servers(command)


def add_requests(command: argparse.ArgumentParser, tests: Sequence[str] = workload.TESTS) -> None:
    add = command.add_argument
    add("--clients", type=positive, default=50, help="connections (default 50)")
    add("--value-bytes", type=positive, default=64, help="size of values (default 64)")
    add("--pipeline", type=positives, default=(1, 16), help="depths, for example 1,16 (default)")
    add(
        "--tests",
        type=lambda text: tests if text == "all" else known(text, tests),
        default=workload.TESTS,
        help=f"all, or some of: {', '.join(tests)} (default: set,get)",
    )


def add_idle(command: argparse.ArgumentParser) -> None:
    add = command.add_argument
    add("--connections", type=positive, default=10_000, help="how many (default 10,000)")
    add("--seconds", type=positive, default=5, help="seconds of the measurement (default 5)")
    add_servers(command)
    add_formats(command)
    command.set_defaults(run=run_idle)


def add_patterns(command: argparse.ArgumentParser) -> None:
    add = command.add_argument
    add("--requests", type=positive, default=20_000, help="requests per round (default 20,000)")
    add("--workers", type=positive, default=1000, help="clients in BRPOP (default 1,000)")
    add("--cache-mb", type=positive, default=0, help="also measure a cache with this maxmemory")
    add("--settle", type=duration, default=120, help="seconds until sizes are read (default 120)")
    add_servers(command)
    command.set_defaults(run=run_patterns, output=None)


def add_mixed(command: argparse.ArgumentParser) -> None:
    add = command.add_argument
    add("--seconds", type=positive, default=5, help="length of each phase (default 5)")
    add("--clients", type=positive, default=20, help="normal clients (default 20)")
    add(
        "--rate",
        type=positive,
        default=2000,
        help="requests per second of all normal clients (default 2,000)",
    )
    add("--keys", type=positive, default=1_000_000, help="keys for KEYS * (default 1,000,000)")
    add("--phases", help=f"some of: {','.join(mixed.PHASES)} (default: all)", type=phases)
    add("--server", choices=("meridian", "redis"), default="meridian", help="server to measure")
    add_servers(command)
    add_formats(command)
    command.set_defaults(run=run_mixed)


def add_growth(command: argparse.ArgumentParser) -> None:
    add = command.add_argument
    add("--sizes", type=positives, default=growth.SIZES, help="default 100,10000,1000000")
    add("--seconds", type=duration, default=0.3, help="for each command and size (default 0.3)")
    add_option(command)
    add_formats(command, markdown=True)
    command.set_defaults(run=run_growth)


def add_servers(command: argparse.ArgumentParser) -> None:
    add = command.add_argument
    server_core, load_core = cores_for_measuring()
    add(
        "--redis-server",
        default="redis-server",
        metavar="PATH|HOST:PORT",
        help="program to start (default: redis-server) or a running server with no real data",
    )
    add(
        "--meridian",
        type=host_and_port,
        default="",
        metavar="HOST:PORT",
        help="a running Meridian whose keys may be overwritten; by default one is started",
    )
    add("--server-core", type=core, default=server_core, help=f"default {server_core}")
    add(
        "--load-core", type=core, default=load_core, help=f"default {load_core}; none = no pinning"
    )
    add_option(command)


def add_option(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--option",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="an option for the Meridian that is started, for example appendfsync=always",
    )


def add_formats(command: argparse.ArgumentParser, *, markdown: bool = False) -> None:
    formats = command.add_mutually_exclusive_group()
    formats.add_argument("--json", action="store_true", help="for programs")
    if markdown:
        formats.add_argument("--markdown", action="store_true", help="for documents")
    command.add_argument("--output", type=output_file, metavar="FILE", help="write it there")


def compare_settings(options: argparse.Namespace) -> compare.Settings:
    return compare.Settings(
        tests=options.tests,
        pipelines=options.pipeline,
        clients=options.clients,
        requests=options.requests or (QUICK_REQUESTS if options.quick else REQUESTS),
        value_bytes=options.value_bytes,
        keyspace=options.keys,
        rounds=options.rounds or (1 if options.quick else 3),
        driver=options.driver,
        redis=options.redis_server,
        meridian=options.meridian,
        server_core=options.server_core,
        load_core=options.load_core,
        meridian_options=server_options(options.option),
    )


def run_profile(options: argparse.Namespace) -> str:
    profile = profiles.PROFILES[options.profile]
    settings = profiles.Settings(
        server=options.server,
        profile=options.profile,
        clients=options.clients,
        pipeline=options.pipeline,
        seconds=options.seconds,
        keys=options.keys or profile.keys,
        value_bytes=options.value_bytes or profile.value_bytes,
        rate=options.rate,
        consistency=options.consistency.upper(),
    )
    result = profiles.measure(settings, options.password)
    if options.plot:
        options.plot.write_text(plot.as_svg(result), encoding="utf-8")
    return report.json_of(result) if options.json else profiles.as_text(result)


def run_cluster(options: argparse.Namespace) -> str:
    program = "" if options.etcd == "none" else options.etcd or "etcd"
    if program and not etcd.is_installed(program):
        if options.etcd:
            raise BenchmarkError(f"there is no program {program}")
        print("meridian-bench: etcd is not installed and is left out", file=sys.stderr)
        program = ""
    settings = cluster.Settings(
        nodes=options.nodes,
        levels=options.levels,
        tests=options.tests,
        pipelines=options.pipeline,
        clients=options.clients,
        value_bytes=options.value_bytes,
        keys=options.keys,
        seconds=options.seconds,
        etcd=program,
        meridian_options=server_options(options.option),
    )
    result = cluster.measure(settings)
    return report.json_of(result) if options.json else cluster.as_text(result)


def run_moves(options: argparse.Namespace) -> str:
    if options.nodes < (2 if set(options.events) == {"join"} else 3):
        raise BenchmarkError("at least 3 nodes are needed, or 2 for a join")
    settings = moves.Settings(
        nodes=options.nodes,
        events=tuple(options.events),
        megabytes=options.megabytes,
        value_bytes=options.value_bytes,
        rate=options.rate,
        quiet_seconds=options.seconds,
        meridian_options=server_options(options.option),
    )
    if not settings.keys:
        raise BenchmarkError("--value-bytes must not exceed --megabytes")
    result = moves.measure(settings)
    return report.json_of(result) if options.json else moves.as_text(result)


def run_compare(options: argparse.Namespace) -> str:
    result = compare.compare(compare_settings(options))
    if options.json:
        return report.as_json(result)
    return report.as_markdown(result) if options.markdown else report.as_text(result)


def run_page(options: argparse.Namespace) -> str:
    return page.measure(compare_settings(options), quick=options.quick)


def run_idle(options: argparse.Namespace) -> str:
    result = idle.measure(
        redis=options.redis_server,
        meridian=options.meridian,
        connections=options.connections,
        seconds=options.seconds,
        core=options.server_core,
        extra=server_options(options.option),
    )
    return report.json_of(result) if options.json else idle.as_text(result)


def run_patterns(options: argparse.Namespace) -> str:
    settings = patterns.Settings(
        requests=options.requests,
        workers=options.workers,
        cache_mb=options.cache_mb,
        settle_s=options.settle,
    )
    core = options.server_core
    with (
        redis_server(options.redis_server, core) as redis,
        meridian_server(options.meridian, core, server_options(options.option)) as meridian,
        compare.on_core(options.load_core),
    ):
        return patterns.measure((redis, meridian), settings)


def run_mixed(options: argparse.Namespace) -> str:
    settings = mixed.Settings(
        server=options.server,
        redis=options.redis_server,
        meridian=options.meridian,
        clients=options.clients,
        rate=options.rate,
        seconds=options.seconds,
        keys=options.keys,
        phases=options.phases or mixed.PHASES,
        server_core=options.server_core,
        load_core=options.load_core,
        extra=server_options(options.option),
    )
    result = mixed.measure(settings)
    return report.json_of(result) if options.json else mixed.as_text(result)


def run_growth(options: argparse.Namespace) -> str:
    server_core, load_core = cores_for_measuring()
    settings = growth.Settings(
        sizes=tuple(sorted(options.sizes)),
        seconds=options.seconds,
        server_core=server_core,
        load_core=load_core,
        extra=server_options(options.option),
    )
    result = growth.measure(settings)
    if options.json:
        return report.json_of(result)
    return page.growth_sections(result) if options.markdown else growth.as_text(result)


def server_options(pairs: Sequence[str]) -> tuple[str, ...]:
    """Converts `name=value` to `--name value`."""
    words: list[str] = []
    for pair in pairs:
        name, _, value = pair.partition("=")
        words += [f"--{name}", value]
    return tuple(words)


def positive(text: str) -> int:
    """Parses a positive integer, such as 1000, 1_000 or 1,000."""
    try:
        number = int(text.replace(",", ""))
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text}: must be a whole number") from None
    if number < 1:
        raise argparse.ArgumentTypeError(f"{text}: must be at least 1")
    return number


def positives(text: str) -> tuple[int, ...]:
    """Parses positive integers separated by commas."""
    return tuple(positive(word) for word in text.split(","))


def duration(text: str) -> float:
    seconds = float(text)
    if not 0 < seconds < math.inf:
        raise argparse.ArgumentTypeError(f"{text}: must be more than 0")
    return seconds


def levels(text: str) -> tuple[str, ...]:
    return known(text, cluster.LEVELS)


def phases(text: str) -> tuple[str, ...]:
    return known(text, mixed.PHASES)


def known(text: str, names: Sequence[str]) -> tuple[str, ...]:
    """Parses a list of words, each of which must be one of the names."""
    words = tuple(word.strip().lower() for word in text.split(","))
    for word in words:
        if word not in names:
            raise argparse.ArgumentTypeError(f"{word}: must be one of {', '.join(names)}")
    return words


def core(text: str) -> int | None:
    """Parses the number of a core, or "none"."""
    if text == "none":
        return None
    cores = [str(number) for number in sorted(os.sched_getaffinity(0))]
    if text not in cores:
        raise argparse.ArgumentTypeError(f"{text}: must be none or one of {', '.join(cores)}")
    return int(text)


def host_and_port(text: str) -> str:
    if text and running_address(text) is None:
        raise argparse.ArgumentTypeError(f"{text}: must be HOST:PORT")
    return text


def output_file(text: str) -> Path:
    """Refuses a wrong path before the measurement, which may take minutes."""
    path = Path(text)
    if os.path.isdir(path):
        raise argparse.ArgumentTypeError(f"{path} is a directory")
    if not os.path.isdir(path.parent):
        raise argparse.ArgumentTypeError(f"there is no directory {path.parent}")
    return path


if __name__ == "__main__":
    sys.exit(main())
