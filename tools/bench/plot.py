"""Draws the result of `meridian-bench run` as bar charts in SVG."""

from html import escape

from tools.bench.profiles import RunResult, describe

WIDTH = 860
ROW_HEIGHT = 48
TOP = 104
BAR_WIDTH_MAX = 230
LABEL_X, THROUGHPUT_X, LATENCY_X = 20, 190, 510


def as_svg(result: RunResult) -> str:
    title, load = describe(result)
    height = TOP + ROW_HEIGHT * len(result.rows) + 8
    fastest = max(row.operations_per_s for row in result.rows) or 1
    slowest = max(row.latency.p99_ms for row in result.rows) or 1
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}"'
        f' width="{WIDTH}" height="{height}"'
        ' font-family="system-ui, sans-serif" font-size="13" fill="#1c2430" role="img">',
        f"<title>{escape(title)}</title>",
        '<rect width="100%" height="100%" fill="#fff"/>',
        _text(LABEL_X, 30, title, 'font-size="17" font-weight="600"'),
        _text(LABEL_X, 52, load, 'fill="#5a6575"'),
        _text(THROUGHPUT_X, TOP - 14, "Operations per second", 'font-weight="600"'),
        _text(LATENCY_X, TOP - 14, "Latency", 'font-weight="600"'),
    ]
    for number, row in enumerate(result.rows):
        y = TOP + ROW_HEIGHT * number
        rate, p50, p99 = row.operations_per_s, row.latency.p50_ms, row.latency.p99_ms
        parts += [
            _text(LABEL_X, y + 21, row.workload),
            _bar(THROUGHPUT_X, y, 32, rate / fastest, "#2b6cd4", f"{rate:,.0f}"),
            _bar(LATENCY_X, y, 15, p50 / slowest, "#f0b775", f"p50 {p50:.2f} ms"),
            _bar(LATENCY_X, y + 17, 15, p99 / slowest, "#c26a0a", f"p99 {p99:.2f} ms"),
        ]
        if row.errors:
            parts.append(_text(LABEL_X, y + 36, f"{row.errors:,} errors", 'fill="#c22f2f"'))
    return "\n".join([*parts, "</svg>", ""])


def _bar(x: int, y: int, height: int, share: float, colour: str, label: str) -> str:
    width = max(1, round(share * BAR_WIDTH_MAX))
    bar = f'<rect x="{x}" y="{y}" width="{width}" height="{height}" rx="2" fill="{colour}"/>'
    return bar + _text(x + width + 6, y + height // 2 + 5, label)


def _text(x: int, y: int, text: str, attributes: str = "") -> str:
    return f'<text x="{x}" y="{y}" {attributes}>{escape(text)}</text>'
