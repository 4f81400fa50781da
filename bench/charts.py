"""Charts as SVG, readable on a light and on a dark page, from results alone."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final
from xml.sax.saxutils import escape

from bench.cases import BUILDS, LABELS
from bench.results import Row

FONT: Final = "font-family:system-ui,-apple-system,'Segoe UI',sans-serif"
STYLE: Final = f"""<style>
svg {{ {FONT}; font-size: 13px; background: #ffffff; }}
text {{ fill: #1f2328; }}
.title {{ font-weight: 600; }}
.faint {{ fill: #59636e; font-size: 12px; }}
.grid {{ stroke: #d1d9e0; stroke-width: 1; }}
.one {{ stroke: #59636e; stroke-width: 1.5; }}
.line0 {{ stroke: #1a7f64; }} .dot0 {{ fill: #1a7f64; }}
.line1 {{ stroke: #8250df; }} .dot1 {{ fill: #8250df; }}
.line2 {{ stroke: #bc4c00; }} .dot2 {{ fill: #bc4c00; }}
.curve {{ fill: none; stroke-width: 2; }}
@media (prefers-color-scheme: dark) {{
svg {{ background: #0d1117; }}
text {{ fill: #e6edf3; }}
.faint {{ fill: #9198a1; }}
.grid {{ stroke: #3d444d; }}
.one {{ stroke: #9198a1; }}
.line0 {{ stroke: #3fb68b; }} .dot0 {{ fill: #3fb68b; }}
.line1 {{ stroke: #ab7df8; }} .dot1 {{ fill: #ab7df8; }}
.line2 {{ stroke: #f0883e; }} .dot2 {{ fill: #f0883e; }}
}}
</style>"""

WIDTH: Final = 860
LEFT: Final = 280
RIGHT: Final = 40
BAR: Final = 10
STEP: Final = 32
TOP: Final = 64
RATIOS_TITLE: Final = "Medians relative to ZooKeeper"


def _text(x: float, y: float, text: str, anchor: str = "start", kind: str = "") -> str:
    mark = f' class="{kind}"' if kind else ""
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"{mark}>{escape(text)}</text>'


def _line(x1: float, y1: float, x2: float, y2: float, kind: str) -> str:
    return f'<line x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}" class="{kind}"/>'


def document(width: float, height: float, title: str, parts: Sequence[str]) -> str:
    """A whole SVG file."""
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width:.0f} {height:.0f}" '
        f'role="img" aria-label="{escape(title)}">'
    )
    return "\n".join([head, f"<title>{escape(title)}</title>", STYLE, *parts, "</svg>"]) + "\n"


# --- bars of ratios -----------------------------------------------------------------------------


def _advantages(row: Row) -> dict[str, float]:
    """The ratios that a logarithmic axis can show, inverted where lower is better."""
    return {
        build: ratio.median if row.metric.more_is_better else 1 / ratio.median
        for build, ratio in row.ratios.items()
        if ratio.median > 0
    }


def ratios(rows: Sequence[Row]) -> str:
    """One bar per metric and build, on a logarithmic axis with ZooKeeper at 1."""
    bars = [row for row in rows if _advantages(row)]
    values = [value for row in bars for value in _advantages(row).values()]
    least = 2.0 ** math.floor(math.log2(min([*values, 1.0])))
    most = 2.0 ** math.ceil(math.log2(max([*values, 2.0]) * 1.02))
    span = math.log2(most / least)
    bottom = TOP + STEP * len(bars)

    def locate(value: float) -> float:
        return LEFT + math.log2(value / least) / span * (WIDTH - LEFT - RIGHT)

    parts = [_text(16, 28, RATIOS_TITLE, kind="title"), *_legend(bars)]
    for power in range(round(span) + 1):
        value = least * 2**power
        kind = "one" if value == 1 else "grid"
        parts.append(_line(locate(value), TOP - 6, locate(value), bottom, kind))
        parts.append(_text(locate(value), bottom + 18, f"{value:g}×", "middle", "faint"))
    for at, row in enumerate(bars):
        parts += _bars(row, TOP + STEP * at, locate)
    return document(WIDTH, bottom + 34, RATIOS_TITLE, parts)


def _legend(rows: Sequence[Row]) -> list[str]:
    hint = "Right of 1× is better than ZooKeeper. Ratios are inverted where lower is better."
    return [_text(16, 46, hint, kind="faint")] + [
        _text(WIDTH - 270 + 125 * at, 28, f"■ {LABELS[build]}", kind=f"dot{at}")
        for at, build in enumerate(BUILDS)
        if any(build in row.ratios for row in rows)
    ]


def _bars(row: Row, top: float, locate: Callable[[float], float]) -> list[str]:
    parts = [_text(LEFT - 10, top + BAR + 5, row.metric.label, "end")]
    for build, advantage in _advantages(row).items():
        at = list(BUILDS).index(build)
        start, end = sorted((locate(1.0), locate(advantage)))
        box = f'x="{start:.1f}" y="{top + at * (BAR + 2):.1f}" width="{max(end - start, 1):.1f}"'
        parts.append(f'<rect {box} height="{BAR}" rx="2" class="dot{at}"/>')
    return parts


# --- small multiples ----------------------------------------------------------------------------

PANEL_WIDTH: Final = 400
PANEL_HEIGHT: Final = 250
PLOT_LEFT: Final = 62
PLOT_TOP: Final = 48
PLOT_WIDTH: Final = 318
PLOT_HEIGHT: Final = 140
NAME_WIDTH: Final = 60

Bounds = tuple[float, float]


@dataclass(frozen=True, slots=True)
class Series:
    """A named line of (x, y), both above zero."""

    name: str
    points: tuple[tuple[float, float], ...]


@dataclass(frozen=True, slots=True)
class Panel:
    """One small chart: both axes logarithmic, so that a straight line is a power."""

    title: str
    x_label: str
    y_label: str
    series: tuple[Series, ...]


def brief(value: float) -> str:
    """1200000 as 1.2M."""
    for limit, letter in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if value >= limit:
            return f"{value / limit:.3g}{letter}"
    return f"{value:.3g}"


def _scale(values: Sequence[float]) -> Bounds:
    """Powers of ten around all values."""
    least = 10.0 ** math.floor(math.log10(min(values)) + 1e-9)
    most = 10.0 ** math.ceil(math.log10(max(values)) - 1e-9)
    return least, most if most > least else least * 10


def _share(value: float, bounds: Bounds) -> float:
    return math.log10(value / bounds[0]) / math.log10(bounds[1] / bounds[0])


def small_multiples(panels: Sequence[Panel], title: str) -> str:
    """All panels, two in a row."""
    parts = [_text(16, 26, title, kind="title")]
    for at, panel in enumerate(panels):
        x, y = (at % 2) * PANEL_WIDTH, 40 + (at // 2) * PANEL_HEIGHT
        parts.append(f'<g transform="translate({x},{y})">')
        parts += _panel(panel)
        parts.append("</g>")
    height = 40 + math.ceil(len(panels) / 2) * PANEL_HEIGHT
    return document(2 * PANEL_WIDTH + 10, height, title, parts)


def _panel(panel: Panel) -> list[str]:
    points = [point for series in panel.series for point in series.points]
    if not points:
        return [_text(16, 20, panel.title)]
    across, up = _scale([x for x, _ in points]), _scale([y for _, y in points])

    def locate(x: float, y: float) -> tuple[float, float]:
        return (
            PLOT_LEFT + _share(x, across) * PLOT_WIDTH,
            PLOT_TOP + (1 - _share(y, up)) * PLOT_HEIGHT,
        )

    parts = [_text(16, 18, panel.title, kind="title"), _text(16, 36, panel.y_label, kind="faint")]
    parts += _axes(across, up, locate)
    middle = PLOT_LEFT + PLOT_WIDTH / 2
    parts.append(_text(middle, PLOT_TOP + PLOT_HEIGHT + 36, panel.x_label, "middle", "faint"))
    for number, series in enumerate(panel.series):
        parts += _curve(number, [locate(*point) for point in series.points])
        if len(panel.series) > 1:
            x = PLOT_LEFT + PLOT_WIDTH - NAME_WIDTH * (len(panel.series) - 1 - number)
            parts.append(_text(x, 18, series.name, "end", f"dot{number % 3}"))
    return parts


def _axes(
    across: Bounds, up: Bounds, locate: Callable[[float, float], tuple[float, float]]
) -> list[str]:
    parts = []
    for value in _powers(up):
        x, y = locate(across[0], value)
        parts.append(_line(x, y, x + PLOT_WIDTH, y, "grid"))
        parts.append(_text(x - 6, y + 4, brief(value), "end", "faint"))
    for value in _powers(across):
        x, y = locate(value, up[0])
        parts.append(_text(x, y + 18, brief(value), "middle", "faint"))
    return parts


def _powers(bounds: Bounds) -> list[float]:
    first, last = round(math.log10(bounds[0])), round(math.log10(bounds[1]))
    return [10.0**power for power in range(first, last + 1)]


def _curve(number: int, coordinates: Sequence[tuple[float, float]]) -> list[str]:
    kind = number % 3
    track = " ".join(f"{x:.1f},{y:.1f}" for x, y in coordinates)
    dots = [f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" class="dot{kind}"/>' for x, y in coordinates]
    return [f'<polyline points="{track}" class="curve line{kind}"/>', *dots]
