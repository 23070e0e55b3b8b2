"""LATENCY: latency spikes of events, and latency histograms of commands."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import shown
from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    Map,
    Reply,
    Verbatim,
    array,
    integer,
    text,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.latency import LatencyEvent, LatencySample
    from meridian_resp.session.statistics import CommandStatistics


ADMINISTRATION = Flag.ADMIN | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE
PER_NODE = ["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"]
EVENT = Argument("event")

HELP = (
    ("DOCTOR", "A readable report on latency spikes."),
    ("GRAPH <event>", "The spikes of an event as an ASCII graph."),
    ("HISTORY <event>", "Unix time and duration of each spike of an event."),
    ("LATEST", "The latest spike of each event."),
    ("RESET [<event> ...]", "Delete the spikes of some events, or of all."),
    (
        "HISTOGRAM [COMMAND ...]",
        "Cumulative latency histograms in microseconds, of some commands or of all.",
    ),
)


@command(
    "LATENCY", arity=-2, group=Group.SERVER, since="2.8.13",
    summary="Container for commands about latency.", complexity="That of the subcommand",
)  # fmt: skip
def latency(context: Context, arguments: list[bytes]) -> Reply:
    """LATENCY without one of its subcommands."""
    refuse_subcommand("LATENCY", arguments)


@command(
    "HISTORY", container="latency", arity=3, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.8.13", summary="Unix time and duration of each spike of an event.",
    complexity="O(1)", tips=PER_NODE, arguments=[EVENT],
)  # fmt: skip
def latency_history(context: Context, arguments: list[bytes]) -> Reply:
    """LATENCY HISTORY event; empty for an event without a spike."""
    event = context.server.latency.events.get(shown(arguments[2]))
    if event is None:
        return EMPTY_ARRAY
    return array([
        array([integer(sample.at_s), integer(sample.duration_ms)]) for sample in event.samples
    ])  # fmt: skip


@command(
    "LATEST", container="latency", arity=2, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.8.13", summary="The latest spike of each event.", complexity="O(1)",
    tips=PER_NODE,
)  # fmt: skip
def latency_latest(context: Context, arguments: list[bytes]) -> Reply:
    """LATENCY LATEST: each event's name, Unix time, latest and maximum duration."""
    return array([
        array([
            text(name),
            integer(event.latest.at_s),
            integer(event.latest.duration_ms),
            integer(event.worst_ms),
        ])
        for name, event in context.server.latency.events.items()
    ])  # fmt: skip


@command(
    "RESET", container="latency", arity=-2, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.8.13", summary="Deletes the spikes of some events, or of all.",
    complexity="O(1)", tips=["request_policy:all_nodes", "response_policy:agg_sum"],
    arguments=[Argument("event", optional=True, multiple=True)],
)  # fmt: skip
def latency_reset(context: Context, arguments: list[bytes]) -> Reply:
    """LATENCY RESET [event ...]: the number of events that were reset."""
    names = [shown(argument) for argument in arguments[2:]]
    return integer(context.server.latency.reset(names))


@command(
    "GRAPH", container="latency", arity=3, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.8.13", summary="The spikes of an event as an ASCII graph.",
    complexity="O(1)", tips=PER_NODE, arguments=[EVENT],
)  # fmt: skip
def latency_graph(context: Context, arguments: list[bytes]) -> Reply:
    """LATENCY GRAPH event."""
    name = shown(arguments[2])
    event = context.server.latency.events.get(name)
    if event is None:
        raise CommandError(f"ERR No samples available for event '{name}'")
    picture = graph_text(name, event.samples, event.worst_ms, context.now_ms // 1000)
    return Verbatim(picture.encode("utf-8", "surrogateescape"))


@command(
    "DOCTOR", container="latency", arity=2, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.8.13", summary="A readable report on latency spikes.",
    complexity="O(1)", tips=PER_NODE,
)  # fmt: skip
def latency_doctor(context: Context, arguments: list[bytes]) -> Reply:
    """LATENCY DOCTOR."""
    monitor = context.server.latency
    slow_log_usec = context.settings.slowlog_log_slower_than_us
    report = doctor_text(
        monitor.events,
        context.now_ms // 1000,
        threshold_ms=monitor.threshold_ms,
        slow_log_usec=slow_log_usec,
    )
    return Verbatim(report.encode("utf-8", "surrogateescape"))


@command(
    "HISTOGRAM", container="latency", arity=-2, flags=ADMINISTRATION, group=Group.SERVER,
    since="7.0.0", summary="Returns cumulative latency histograms of commands.",
    complexity="O(N) for N histograms in the reply",
    tips=PER_NODE, arguments=[Argument("command", optional=True, multiple=True)],
)  # fmt: skip
def latency_histogram(context: Context, arguments: list[bytes]) -> Reply:
    """LATENCY HISTOGRAM [command ...]; a container stands for its subcommands."""
    statistics = context.server.statistics()
    wanted = {shown(name).lower() for name in arguments[2:]}
    return Map([
        (text(one.name), _histogram(one, statistics.duration_bounds_s))
        for one in statistics.commands
        if any(one.duration_buckets)
        and (not wanted or one.name in wanted or one.name.partition("|")[0] in wanted)
    ])  # fmt: skip


def _histogram(statistics: CommandStatistics, bounds_s: Sequence[float]) -> Reply:
    """Cumulative counts of calls by microseconds, without empty buckets.

    Calls above the last bound appear only in the total.
    """
    pairs: list[tuple[Reply, Reply]] = []
    sums = accumulate(statistics.duration_buckets)
    for bound_s, counted, total in zip(bounds_s, statistics.duration_buckets, sums, strict=False):
        if counted:
            pairs.append((integer(round(bound_s * 1e6)), integer(total)))
    return Map([
        (text("calls"), integer(sum(statistics.duration_buckets))),
        (text("histogram_usec"), Map(pairs)),
    ])  # fmt: skip


@command(
    "HELP", container="latency", arity=2, flags=Flag.LOADING | Flag.STALE,
    group=Group.SERVER, since="2.8.13", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def latency_help(context: Context, arguments: list[bytes]) -> Reply:
    """LATENCY HELP."""
    return help_reply("LATENCY", HELP)


#: Width and height of the graph in characters.
COLUMNS: Final = 80
ROWS: Final = 4
#: Characters for the top of a column, from low to high, and for the rows below it.
MARKS: Final = "_o#"
FILLED: Final = "|"


def graph_text(name: str, samples: Iterable[LatencySample], worst_ms: int, now_s: int) -> str:
    """Draws the last `COLUMNS` samples as a bar chart, with their ages below."""
    shown = list(samples)[-COLUMNS:]
    durations = [sample.duration_ms for sample in shown]
    low, high = min(durations), max(durations)
    steps = ROWS * len(MARKS)
    scale = max(high - low, 1)
    heights = [min((duration - low) * steps // scale, steps - 1) for duration in durations]
    lines = [f"{name} - high {high} ms, low {low} ms (all time high {worst_ms} ms)", "-" * COLUMNS]
    for row in reversed(range(ROWS)):
        lines.append("".join([_mark(height - row * len(MARKS)) for height in heights]))
    lines.append(" " * len(heights))
    labels = [age_label(now_s - sample.at_s) for sample in shown]
    for place in range(max(len(label) for label in labels)):
        lines.append("".join([label[place : place + 1] or " " for label in labels]))
    return "\n".join(lines) + "\n"


def _mark(height: int) -> str:
    """Returns the character for a column that reaches this many steps into a row."""
    if height < 0:
        return " "
    return MARKS[height] if height < len(MARKS) else FILLED


def age_label(age_s: int) -> str:
    """An age in its largest whole unit: `45s`, `12m`, `3h`, `2d`."""
    age_s = max(age_s, 0)
    for unit, seconds in (("d", 86400), ("h", 3600), ("m", 60)):
        if age_s >= seconds:
            return f"{age_s // seconds}{unit}"
    return f"{age_s}s"


def doctor_text(
    events: Mapping[str, LatencyEvent],
    now_s: int,
    *,
    threshold_ms: int,
    slow_log_usec: int,
) -> str:
    """Returns the statistics of each event, and advice."""
    if not threshold_ms and not events:
        return (
            "The latency monitor is off. Switch it on with "
            '"CONFIG SET latency-monitor-threshold <milliseconds>".\n'
        )
    if not events:
        return f"No event took {threshold_ms} ms or longer since the latency monitor is on.\n"
    lines = ["Latency spikes were seen:", ""]
    for number, (name, event) in enumerate(events.items(), 1):
        lines.append(f"{number}. {name}: {_summary(event, now_s)}")
    return "\n".join([*lines, "", *_advice(events, slow_log_usec)]) + "\n"


def _summary(event: LatencyEvent, now_s: int) -> str:
    """Figures of an event in one sentence."""
    durations = [sample.duration_ms for sample in event.samples]
    count = len(durations)
    average = sum(durations) / count
    deviation = sum([abs(duration - average) for duration in durations]) / count
    period_s = max(now_s - event.samples[0].at_s, 1) / count
    return (
        f"{count} latency spikes (average {average:.0f}ms, mean deviation {deviation:.0f}ms, "
        f"period {period_s:.2f} sec). Worst all time event {event.worst_ms}ms."
    )


def _advice(events: Mapping[str, LatencyEvent], slow_log_usec: int) -> Sequence[str]:
    """Returns advice for the recorded events."""
    advice = []
    if "command" in events:
        if slow_log_usec < 0:
            advice.append(
                "- The slow log is off; CONFIG SET slowlog-log-slower-than 10000 makes it "
                "remember commands that take 10 ms."
            )
        advice.append("- SLOWLOG GET shows which commands are slow, and their clients.")
    if "fast-command" in events:
        advice.append(
            "- Commands that should take microseconds were slow: the machine has too few free "
            "processor cores, swaps, or its disk is slow."
        )
    return advice or ["- Look at what else runs on this machine at these times."]
