"""Draws ratios as groups of bars, in colours that are legible on light and dark pages."""

from __future__ import annotations

from html import escape

_GREY = "#737d88"
_COLOURS = ("#2f81f7", "#d9822b", "#8b949e")
_WIDTH = 640
_LEFT = 150
_LONGEST = 440
_TOP = 56
_BAR = 13
_GAP = 9


def _text(x: float, y: float, words: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(words)}</text>'


def _bar(x: float, y: float, length: float, colour: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{length:.1f}" height="{_BAR - 2}" fill="{colour}"/>'


def bars(title: str, reference: str, groups: dict[str, dict[str, float]]) -> str:
    """Return an SVG image with up to three bars in each group, and `reference` as a line at 1."""
    names = dict.fromkeys(name for group in groups.values() for name in group)
    colours = dict(zip(names, _COLOURS, strict=False))
    unit = _LONGEST / max(1, *(max(group.values()) for group in groups.values()))
    shapes = [_text(_LEFT, 18, title, 'font-weight="bold"')]
    for place, (name, colour) in enumerate(colours.items()):
        x = _LEFT + 95 * place
        shapes += [_bar(x, 30, _BAR - 2, colour), _text(x + 16, 40, name)]
    y = _TOP
    for label, group in groups.items():
        shapes.append(_text(_LEFT - 8, y + len(group) * _BAR / 2 + 4, label, 'text-anchor="end"'))
        for name, value in group.items():
            shapes.append(_bar(_LEFT, y, value * unit, colours[name]))
            shapes.append(_text(_LEFT + value * unit + 4, y + 10, f"{value:.2f}", 'font-size="12"'))
            y += _BAR
        y += _GAP
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{y + 20}" '
        f'viewBox="0 0 {_WIDTH} {y + 20}" font-family="sans-serif" font-size="14" fill="{_GREY}">',
        f"<title>{escape(title)}</title>",
        f'<path d="M{_LEFT + unit:.0f} {_TOP}V{y}" stroke="{_GREY}" stroke-dasharray="3"/>',
        _text(_LEFT + unit, y + 15, f"{reference} = 1", 'text-anchor="middle"'),
        *shapes,
        "</svg>\n",
    ])  # fmt: skip
