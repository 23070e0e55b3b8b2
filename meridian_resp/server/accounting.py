"""Records executed commands for INFO, SLOWLOG, LATENCY and MONITOR.

The plain path of dispatch calls nothing here. Dispatch adds each command to `touched`, and
`end_tick` counts all calls of the tick at once (session/runnable.py).
"""

from typing import Final

from meridian_resp.commands.server.monitor import format_monitor_line
from meridian_resp.protocol.replies import error
from meridian_resp.routing.forward_execution import ProxySession
from meridian_resp.server.conditions import Conditions
from meridian_resp.server.output import Output
from meridian_resp.session.context import Context
from meridian_resp.session.latency import LatencyMonitor
from meridian_resp.session.registry import Flag
from meridian_resp.session.replies import PushedMessage
from meridian_resp.session.runnable import Runnable
from meridian_resp.session.session import Session
from meridian_resp.session.slow_log import SlowLog, redacted

#: A monitor is disconnected if a script would raise its unsent output above this.
MONITORED_BYTES_MAX: Final = 128 << 20
#: A byte of an argument needs up to this many in a MONITOR line.
_ESCAPE_BYTES: Final = 4
#: Scripts can invent error codes. Further or longer ones count as ERR.
_CODES_MAX: Final = 128
_CODE_LENGTH_MAX: Final = 64
#: Counted even beyond the limit, because tools/deploy/alerts.yml depends on them.
_CODES_OF_ALERTS: Final = frozenset({"NOQUORUM", "OOM", "UNKNOWN"})


class Accounting:
    def __init__(
        self,
        context: Context,
        conditions: Conditions,
        slow_log: SlowLog,
        latency: LatencyMonitor,
        output: Output,
    ) -> None:
        self._context = context
        self._conditions = conditions
        self._slow_log = slow_log
        self._latency = latency
        self._output = output
        self._monitored_bytes = 0
        #: Commands called in this tick, without duplicates. The list object never changes.
        self.touched: list[Runnable] = []
        #: Number of commands executed since the start.
        self.total_calls = 0
        #: Number of error replies since the start, by code (INFO errorstats).
        self.errors_by_code: dict[str, int] = {}
        #: Number of commands that failed because data could not be read, and the last error.
        self.read_failures = 0
        self.last_read_failure = ""
        #: Number of scripts that monitors were shown when they began.
        self.scripts_shown = 0

    def end_tick(self, duration_s: float) -> None:
        """Updates the counters of the commands in the tick that ends now."""
        touched = self.touched
        if not touched:
            return
        calls = sum([runnable.tick_calls for runnable in touched])
        self.total_calls += calls
        share_s = duration_s / calls
        for runnable in touched:
            runnable.end_tick(duration_s, share_s)
        touched.clear()

    def count_error(self, text: str) -> bytes:
        """Counts an error for INFO errorstats; returns the error reply."""
        code = text.split(" ", 1)[0].replace(":", "_").replace("#", "_")  # separators in INFO
        counts = self.errors_by_code
        is_known = code in counts or code in _CODES_OF_ALERTS
        # Bytes that are not UTF-8 cannot be the label of a metric.
        if not is_known and (
            len(counts) >= _CODES_MAX or len(code) > _CODE_LENGTH_MAX or not code.isprintable()
        ):
            code = "ERR"
        counts[code] = counts.get(code, 0) + 1
        return error(text)

    def count_read_failure(self, failure: Exception) -> bytes:
        """Counts a command that could not read its data; returns the error reply."""
        self.read_failures += 1
        self.last_read_failure = str(failure)
        return self.count_error(f"ERR storage can't be read: {failure}")

    def report_slow(
        self, session: Session, flags: Flag, arguments: list[bytes], took_s: float
    ) -> None:
        """Adds a command to SLOWLOG and LATENCY if it was slow."""
        usec = int(took_s * 1e6)
        now_s = self._context.now_ms // 1000
        if 0 <= self._slow_log.threshold_usec <= usec and Flag.SKIP_SLOWLOG not in flags:
            shown = redacted(arguments, self._original_name)
            self._slow_log.add(now_s, usec, shown, session.address, session.name)
        if 0 < self._latency.threshold_ms <= usec // 1000:
            event = "fast-command" if Flag.FAST in flags else "command"
            self._latency.add(event, now_s, usec // 1000)

    def feed_monitors(self, session: Session, arguments: list[bytes]) -> None:
        is_own_request = isinstance(session, ProxySession) and session.is_from_this_node
        if is_own_request and not self._context.server.is_in_transaction:
            return  # it was shown when this node forwarded it
        if not any(monitor.is_dirty for monitor in self._conditions.monitors):
            self._monitored_bytes = 0  # earlier lines are sent, or count in `replies.size`
        is_in_script = self._context.script_client is not None
        if is_in_script:
            self._close_flooded_monitors(_ESCAPE_BYTES * sum(map(len, arguments)))
        monitors = [monitor for monitor in self._conditions.monitors if not monitor.is_closing]
        if not monitors:
            return
        now_s = self._context.now_ms / 1000
        index = session.database.index
        shown = redacted(arguments, self._original_name)
        line = PushedMessage(format_monitor_line(now_s, index, session.address, shown))
        if is_in_script:
            self._monitored_bytes += len(line)
        for monitor in monitors:
            monitor.replies.ready.append(line)
            self._output.mark_dirty(monitor)

    def _close_flooded_monitors(self, line_bytes: int) -> None:
        for monitor in self._conditions.monitors:
            if monitor.replies.size + self._monitored_bytes + line_bytes > MONITORED_BYTES_MAX:
                self._output.close_later(monitor, "scripts have caused too much MONITOR output")

    def _original_name(self, name: bytes) -> bytes:
        spec = self._context.commands.find(name)
        return (name if spec is None else spec.name.encode()).upper()
