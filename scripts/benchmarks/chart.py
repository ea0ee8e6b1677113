"""Draws the results of ``scripts/bench compare`` and ``growth`` as SVG: small panels, each with its own scale."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import log10
from xml.sax.saxutils import escape

from scripts.benchmarks.results import CFSSL, OPENBAO_DURABLE, OPENBAO_NO_STORE, Curve, Report, Row

WIDTH, COLUMNS, MARGIN = 880, 3, 24
PANEL = (WIDTH - MARGIN) // COLUMNS  # width including the gap to the next one
HEAD, PANEL_HEIGHT, FOOT = 74, 176, 34
BAR_MAX, BASE = 100, 146  # height of the highest bar; distance of the axis from the top of the panel
FONTS = "system-ui, -apple-system, 'Segoe UI', 'DejaVu Sans', sans-serif"
THOUSAND, MANY, MILLION = 1000, 10_000, 1_000_000
NARROW = 24  # width of a bar below which its number needs a smaller font
LETTER = 7  # width of a character of the legend, in the widest of the fonts
LEAST = 0.1  # lowest cost that a curve shows

COLOURS = {  # on a light and on a dark page
    "caserver": ("#0969da", "#4493f8"),
    "package": ("#54aeff", "#1f6feb"),
    "names": ("#8250df", "#ab7df8"),
    "SoftHSM": ("#1a7f37", "#3fb950"),
    "Consul": ("#e07bb3", "#a8487f"),
    OPENBAO_DURABLE: ("#bc4c00", "#f0883e"),
    OPENBAO_NO_STORE: ("#f2bf94", "#8a4b1e"),
    CFSSL: ("#a3abb4", "#6b737c"),
}


def class_of(target: str) -> str:
    """Return the CSS class with the colour of a target."""
    return target.replace(" ", "-")


def short(rate: float) -> str:
    """Return a rate in at most four characters."""
    if rate < THOUSAND:
        return f"{rate:.0f}"
    if rate >= MILLION:
        return f"{rate / MILLION:.0f}M"
    return f"{rate / THOUSAND:.{0 if rate >= MANY else 1}f}".removesuffix(".0") + "k"


def text(x: float, y: float, content: str, kind: str = "", anchor: str = "start") -> str:
    """Return a line of text."""
    return f'<text class="{kind}" x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(content)}</text>'


def panel(x: int, y: int, span: int, title: str, rows: Sequence[Row]) -> Iterator[str]:
    """Draw a group of bars for each number of connections; ``span`` is the width of the axis."""
    yield text(x, y + 14, title, "title")
    levels = sorted({row.connections for row in rows})
    highest = max(row.rate for row in rows)
    room = span / len(levels)
    for number, connections in enumerate(levels):
        group = [row for row in rows if row.connections == connections]
        width = min(34.0, (room - 8) / len(group))
        left = x + room * number + (room - width * len(group)) / 2
        for place, row in enumerate(group):
            height = max(1.0, row.rate / highest * BAR_MAX)
            start, top = left + width * place, y + BASE - height
            bar = f'x="{start + 1:.1f}" y="{top:.1f}" width="{width - 2:.1f}" height="{height:.1f}"'
            yield f'<rect class="{class_of(row.target)}" {bar}/>'
            yield text(start + width / 2, top - 4, short(row.rate), "number" if width > NARROW else "narrow", "middle")
        yield text(x + room * (number + 0.5), y + BASE + 15, str(connections), "small", "middle")
    yield f'<path class="axis" d="M{x} {y + BASE}.5 h{span}"/>'


def curve_panel(x: int, y: int, curve: Curve) -> Iterator[str]:
    """Draw a curve; both scales are logarithmic and equal, so a slope of 45 degrees is linear growth."""
    yield text(x, y + 14, curve.title, "title")
    yield text(x, y + 29, curve.unit, "small")
    sizes, costs = [log10(size) for size, _ in curve.points], [log10(max(LEAST, cost)) for _, cost in curve.points]
    decade = (PANEL - 3 * MARGIN) / max(1.0, sizes[-1] - sizes[0])
    decade = min(decade, (BASE - 70) / max(0.1, max(costs) - min(costs)))
    places = [
        (x + MARGIN / 2 + (size - sizes[0]) * decade, y + BASE - 12 - (cost - min(costs)) * decade)
        for size, cost in zip(sizes, costs, strict=True)
    ]
    yield f'<polyline class="curve" points="{" ".join(f"{left:.1f},{top:.1f}" for left, top in places)}"/>'
    for (left, top), (size, cost) in zip(places, curve.points, strict=True):
        yield f'<circle class="caserver" cx="{left:.1f}" cy="{top:.1f}" r="3"/>'
        yield text(left - 7, top - 7, f"{cost:.2g}" if cost < 10 else short(cost), "number", "middle")  # noqa: PLR2004
        yield text(left, y + BASE + 15, short(size), "small", "middle")
    yield f'<path class="axis" d="M{x} {y + BASE}.5 h{PANEL - MARGIN}"/>'


def style() -> str:
    """Return the colours for light and dark pages."""
    light, dark = (
        "".join(f".{class_of(name)} {{ fill: {colours[mode]} }} " for name, colours in COLOURS.items())
        for mode in (0, 1)
    )
    return (
        "<style>.page { fill: #ffffff; stroke: #d0d7de } text { fill: #1f2328 } .axis { stroke: #59636e } "
        f".curve {{ fill: none; stroke: {COLOURS['caserver'][0]}; stroke-width: 2 }} "
        ".small, .number, .narrow { fill: #59636e } "
        ".small { font-size: 12px } .number { font-size: 11px } .narrow { font-size: 8px } "
        f".head {{ font-size: 16px; font-weight: 600 }} .title {{ font-weight: 600 }} {light}"
        "@media (prefers-color-scheme: dark) { .page { fill: #0d1117; stroke: #3d444d } text { fill: #f0f6fc } "
        f".axis {{ stroke: #9198a1 }} .small, .number, .narrow {{ fill: #9198a1 }} {dark}}}</style>"
    )


def page(summary: str, panels: int, parts: Iterable[str], about: str) -> str:
    """Return a page with a title, room for a number of panels, and a line about the measurement."""
    height = HEAD + PANEL_HEIGHT * -(-panels // COLUMNS) + FOOT
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" aria-labelledby="title">',
        f'<title id="title">{summary}</title>',
        style(),
        f'<g font-family="{FONTS}" font-size="13">',
        f'<rect class="page" x="1" y="1" width="{WIDTH - 2}" height="{height - 2}" rx="10"/>',
        text(MARGIN, 32, summary, "head"),
    ]
    return "\n".join([*head, *parts, text(MARGIN, height - 16, about, "small"), "</g></svg>\n"])


def corner(number: int, columns: int = COLUMNS) -> tuple[int, int]:
    """Return the upper left corner of a panel."""
    row, column = divmod(number, columns)
    return MARGIN + (WIDTH - MARGIN) // columns * column, HEAD + PANEL_HEIGHT * row


def legend(versions: Mapping[str, str]) -> Iterator[str]:
    """Draw the colour, name and version of each target. Those that the first line cannot hold go to a second one."""
    x = MARGIN
    y = 44
    for name, version in versions.items():
        label = name if name == version else f"{name} {version}"
        width = 18 + LETTER * len(label)
        if x + width > WIDTH - MARGIN:
            x = MARGIN
            y += 16
        yield f'<rect class="{class_of(name)}" x="{x}" y="{y}" width="12" height="12"/>'
        yield text(x + 18, y + 10, label)
        x += width + 18


def draw(report: Report, works: Mapping[str, str]) -> str:
    """Return the chart of a comparison."""
    panels = [
        (title, rows) for work, title in works.items() if (rows := [row for row in report.rows if row.work == work])
    ]
    parts = [*legend(report.versions)]
    columns = 2 if len(panels) in {2, 4} else COLUMNS  # as many rows, without a gap
    for number, (title, rows) in enumerate(panels):
        parts += panel(*corner(number, columns), (WIDTH - MARGIN) // columns - MARGIN, title, rows)
    about = f"{report.date[:10]}, {report.cores} cores, medians over {report.rounds} x {report.seconds} s."
    about += " Signing limit off."
    about += " No-store: one server. All others: three servers."
    return page("Requests per second, by number of connections", len(panels), parts, about)


def plot(curves: Sequence[Curve], about: str) -> str:
    """Return a page with a panel for each curve."""
    parts = [text(MARGIN, 52, "Logarithmic scales: a line at 45 degrees is linear growth", "small")]
    for number, curve in enumerate(curves):
        parts += curve_panel(*corner(number), curve)
    return page("How cost grows", len(curves), parts, about)
