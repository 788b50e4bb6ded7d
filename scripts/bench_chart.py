#!/usr/bin/env python3
"""Draws the README's chart from the figures of `cygnet-bench run --json`.

    scripts/bench_chart.py target/bench/loads.json docs/cpu.svg
"""

import json
import sys
from dataclasses import dataclass
from pathlib import Path
from xml.sax.saxutils import escape

# The loads of the chart, in rows of three.
LOADS = {
    "keep-alive": "TCP request",
    "connection": "New TCP connection",
    "bulk-8": "TCP download",
    "tls-full-ecdsa": "TLS handshake",
    "tls-bulk": "TLS download",
    "udp-echo": "UDP echo",
    "site-keep-alive": "HTTP/1.1 request",
    "site-tls": "HTTPS request",
    "site-h2-8": "HTTP/2 request",
    "site-file-100k": "File of 100 KiB",
    "site-php": "PHP script",
    "rest": "At rest",
}
CONTENDERS = ["cygnet", "haproxy", "nginx", "pen"]
UNITS = {"us/request": "µs", "us/conn": "µs", "us/echo": "µs", "ms/GB": "ms per GB", "% of a core": "% of a core"}

COLUMNS = 3
MARGIN = 16
HEADING_HEIGHT = 44
PANEL_WIDTH = 272
PANEL_HEIGHT = 112
NAME_WIDTH = 62
BAR_LENGTH = 150
LINE_HEIGHT = 19

# The chart has its own background, because a page's theme may differ from the system's, which the style follows.
STYLE = """
text { font: 12px system-ui, sans-serif; fill: #1f2328 }
.title { font-size: 13px; font-weight: 600 }
.note { font-weight: 400; fill: #59636e }
.background { fill: #ffffff }
.cygnet { fill: #0969da }
.peer { fill: #9aa4af }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .note { fill: #9ea7b3 }
  .background { fill: #0d1117 }
  .cygnet { fill: #4493f8 }
  .peer { fill: #636d79 }
}
"""


@dataclass(frozen=True)
class Result:
    workload: str
    contender: str
    title: str
    unit: str
    median: float


def read_results(path: Path) -> list[Result]:
    """Returns the results that the chart shows. Exits if one has failed, since a missing bar would mislead."""
    results = []
    for entry in json.loads(path.read_text(encoding="utf-8")):
        if entry["workload"] not in LOADS or entry["contender"] not in CONTENDERS:
            continue
        if entry["median"] is None:
            sys.exit(f"{path}: {entry['title']} has failed in {entry['workload']}")
        results.append(Result(entry["workload"], entry["contender"], entry["title"], entry["unit"], entry["median"]))
    return sorted(results, key=lambda result: CONTENDERS.index(result.contender))


def number(value: float) -> str:
    """Formats a figure as the tables do, with about three significant digits."""
    decimals = sum(value < limit for limit in (10, 100))
    return f"{value:.{decimals}f}"


def title(x: int, y: int, text: str, note: str) -> str:
    return f'<text x="{x}" y="{y}" class="title">{escape(text)}<tspan class="note">, {escape(note)}</tspan></text>'


def panel(x: int, y: int, results: list[Result]) -> list[str]:
    """Draws the bars of one load, from zero to its largest figure."""
    elements = [title(x, y, LOADS[results[0].workload], UNITS[results[0].unit])]
    largest = max(result.median for result in results)
    for line, result in enumerate(results, start=1):
        baseline = y + line * LINE_HEIGHT
        left = x + NAME_WIDTH
        length = BAR_LENGTH * result.median / largest
        kind = "cygnet" if result.contender == "cygnet" else "peer"
        elements += [
            f'<text x="{x}" y="{baseline}">{escape(result.title)}</text>',
            f'<rect x="{left}" y="{baseline - 11}" width="{length:.1f}" height="13" rx="2" class="{kind}"/>',
            f'<text x="{left + length + 5:.1f}" y="{baseline}">{number(result.median)}</text>',
        ]
    return elements


def chart(results: list[Result]) -> str:
    loads = [load for load in LOADS if any(result.workload == load for result in results)]
    if not loads:
        sys.exit(f"the figures have none of these loads: {', '.join(LOADS)}")
    rows = (len(loads) + COLUMNS - 1) // COLUMNS
    width = MARGIN + COLUMNS * PANEL_WIDTH
    height = HEADING_HEIGHT + rows * PANEL_HEIGHT
    heading = "CPU time of a pair for one operation, and at rest"
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">',
        f"<title>{heading}</title>",
        f"<style>{STYLE}</style>",
        f'<rect width="{width}" height="{height}" rx="6" class="background"/>',
        title(MARGIN, MARGIN + 8, heading, "with a virtual address. Shorter is better."),
    ]
    for position, load in enumerate(loads):
        row, column = divmod(position, COLUMNS)
        x = MARGIN + column * PANEL_WIDTH
        y = HEADING_HEIGHT + 12 + row * PANEL_HEIGHT
        elements += panel(x, y, [result for result in results if result.workload == load])
    return "\n".join([*elements, "</svg>\n"])


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit("usage: scripts/bench_chart.py FIGURES.json CHART.svg")
    Path(sys.argv[2]).write_text(chart(read_results(Path(sys.argv[1]))), encoding="utf-8")


if __name__ == "__main__":
    main()
