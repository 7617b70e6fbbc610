"""Tests that every text of the console can be read, in both themes (WCAG 2.2, 1.4.3 and 1.4.11)."""

from __future__ import annotations

import re

import pytest

from tests.source_tree import text

TOKENS = text("controlplane/console/static/style/tokens.css")
TEXT_MIN, SHAPE_MIN = 4.5, 3.0
GROUNDS = ("canvas", "surface", "raised", "hover", "selected")
# What is written on any of these grounds.
WRITTEN = ("text", "text-2", "accent", "good", "warn", "bad", "moving", "idle")
# A state's own ground.
MARKS = ("good", "warn", "bad", "moving", "idle")
SHAPES = ("border", "chart-1", "chart-2", "chart-3", "chart-4", "chart-5")


# Each colour is given for the light theme and for the dark one.
PAIRS = re.findall(r"--([\w-]+): light-dark\((#[0-9a-f]{6}), (#[0-9a-f]{6})\);", TOKENS)
THEMES = {
    "light": {name: light for name, light, _ in PAIRS},
    "dark": {name: dark for name, _, dark in PAIRS},
}


def contrast(one: str, other: str) -> float:
    lighter, darker = sorted((luminance(one), luminance(other)), reverse=True)
    return (lighter + 0.05) / (darker + 0.05)


def luminance(colour: str) -> float:
    parts = (int(colour[start : start + 2], 16) / 255 for start in (1, 3, 5))
    red, green, blue = (
        part / 12.92 if part <= 0.04045 else ((part + 0.055) / 1.055) ** 2.4 for part in parts
    )
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


@pytest.mark.parametrize("name", THEMES)
def test_every_pair_of_colours_can_be_told_apart(name: str) -> None:
    colours = THEMES[name]
    pairs = {(mark, ground): TEXT_MIN for mark in WRITTEN for ground in GROUNDS}
    pairs |= {(mark, f"{mark}-ground"): TEXT_MIN for mark in MARKS}
    pairs |= {("on-accent", "accent"): TEXT_MIN}
    pairs |= {(shape, ground): SHAPE_MIN for shape in SHAPES for ground in ("canvas", "surface")}
    found = {pair: contrast(colours[pair[0]], colours[pair[1]]) for pair in pairs}

    assert {pair: ratio for pair, ratio in found.items() if ratio < pairs[pair]} == {}
