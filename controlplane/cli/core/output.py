"""Prints tables, descriptions and human-readable figures.

Only this module rounds figures: IEC units, relative ages. JSON output is the API's own response,
indented but otherwise unchanged.
"""

from __future__ import annotations

import enum
import json
import re
from collections.abc import Callable, Sequence
from datetime import datetime

import click
import msgspec
from msgspec import Struct

from controlplane.cli.core.terminal import Terminal
from controlplane.cli.core.views import Listing

NOTHING = "-"
_GAP = "   "
# JSON may leave these control characters as they are, and terminals obey some of them.
_UNESCAPED_CONTROLS = re.compile("[\\x7f-\\x9f]")
_MIB = 1024 * 1024
_IEC = ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB")
_AGES = ((86400 * 2, 86400, "d"), (3600 * 2, 3600, "h"), (60 * 2, 60, "m"), (0, 1, "s"))
_COLOURS = {
    "green": ("running", "ready", "succeeded", "done", "yes", "fits"),
    "yellow": (
        *("pending", "starting", "stopping", "deleting", "paused", "cancelling", "cordoned"),
        "waiting",
    ),
    "red": ("crashed", "failed", "silent", "no", "unreachable", "gone"),
}
_COLOUR_OF = {word: colour for colour, words in _COLOURS.items() for word in words}
_WARNING_STATES = frozenset(
    {"node unreachable", "node off", "libvirt unreachable", "cannot start guests", "cordoned"}
)


class Format(enum.StrEnum):
    TABLE = "table"
    JSON = "json"
    NAME = "name"


class Table(Struct, frozen=True):
    """Columns and rows of text; cells in the ``states`` columns are coloured by their value."""

    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    states: tuple[str, ...] = ("STATE",)


class Output:
    """Prints in the requested format."""

    def __init__(self, terminal: Terminal, form: Format) -> None:
        self._terminal = terminal
        self.form = form

    def table(self, table: Table) -> None:
        self._terminal.print(render_table(table, coloured=self._terminal.coloured))

    def description(self, fields: Sequence[tuple[str, str]]) -> None:
        """Print one labelled value per line; further lines of a value are aligned below it."""
        width = max(len(label) for label, _ in fields) + 1
        for label, value in fields:
            head = f"{label}:".ljust(width + 1)
            lines = (value if label == "Description" else self._terminal.advise(value)).split("\n")
            text = ("\n" + " " * (width + 1)).join(map(printable, lines))
            self._terminal.print((head + self._tint(text)).rstrip())

    def json(self, body: bytes | msgspec.Raw) -> None:
        """Print JSON; escapes characters that stdout's encoding lacks, so that none is lost."""
        text = msgspec.json.format(bytes(body), indent=2).decode()
        escaped = not self._shows_json(text)
        self._terminal.print(json.dumps(json.loads(text), indent=2) if escaped else text)

    def json_line(self, body: msgspec.Raw) -> None:
        """Print JSON on one line, with the same escaping as ``json``."""
        text = bytes(body).decode()
        self._terminal.print(text if self._shows_json(text) else json.dumps(json.loads(text)))

    def listing(self, listing: Listing) -> None:
        self.json(msgspec.json.encode(listing))

    def names(self, names: Sequence[str]) -> None:
        if names:
            self._terminal.print("\n".join(names))

    def line(self, text: str) -> None:
        self._terminal.print(self._terminal.advise(text))

    def _shows_json(self, text: str) -> bool:
        return self._terminal.shows(text) and not _UNESCAPED_CONTROLS.search(text)

    def _tint(self, text: str) -> str:
        return tint(text) if self._terminal.coloured else text


def render_table(table: Table, *, coloured: bool = False) -> str:
    """Return the table with columns as wide as their widest cell, and no trailing blanks."""
    rows = [tuple(map(printable, row)) for row in table.rows]
    lines = (table.columns, *rows)
    assert all(len(line) == len(table.columns) for line in lines), "a row has every column"
    widths = [max(len(line[i]) for line in lines) for i in range(len(table.columns))]
    painted = [i for i, name in enumerate(table.columns) if coloured and name in table.states]
    rendered = [_render_line(table.columns, widths, ())]
    rendered += [_render_line(row, widths, painted) for row in rows]
    return "\n".join(rendered)


def tint(text: str) -> str:
    """Return ``text`` in the colour of the state that it names; other text stays plain.

    A healthy state with a warning, such as "Running, node unreachable", is not green.
    """
    state, *notes = text.lower().split(", ")
    colour = _COLOUR_OF.get(state.split(",")[0].split(" ")[0])
    is_stale = any(note.startswith("as of ") for note in notes)
    if colour == "green" and (is_stale or not _WARNING_STATES.isdisjoint(notes)):
        colour = "yellow"
    return click.style(text, fg=colour) if colour else text


def size(size_bytes: float | None) -> str:
    """Return bytes in the largest IEC unit that leaves at least 1, to three figures."""
    if size_bytes is None:
        return NOTHING
    value = float(size_bytes)
    for unit in _IEC:
        if abs(value) < 1024 or unit == _IEC[-1]:
            break
        value /= 1024
    shown = f"{value:.0f}" if value >= 99.95 or value == int(value) else f"{value:.1f}"
    return f"{shown} {unit}"


def mebibytes(memory_mib: float | None) -> str:
    return NOTHING if memory_mib is None else size(memory_mib * _MIB)


def rate(bytes_per_s: float | None) -> str:
    return NOTHING if bytes_per_s is None else f"{size(round(bytes_per_s))}/s"


def percent(value: float | None) -> str:
    return NOTHING if value is None else f"{value:.0f}" if value >= 10 else f"{value:.1f}"


def age(since: datetime | None, now: datetime) -> str:
    """Return how long ago ``since`` was, in its largest sensible unit."""
    if since is None:
        return NOTHING
    seconds = max(0, int((now - since).total_seconds()))
    for least, length, unit in _AGES:
        if seconds >= least:
            return f"{seconds // length}{unit}"
    raise AssertionError("the last row fits every age")


def stamp(at: datetime | None) -> str:
    """Return a time as RFC 3339 in UTC, to the second."""
    return NOTHING if at is None else at.strftime("%Y-%m-%dT%H:%M:%SZ")


def labels(values: dict[str, str]) -> str:
    return ",".join(f"{key}={values[key]}" for key in sorted(values)) or NOTHING


def estimate(seconds: float) -> str:
    """Return an estimate, no more exact than it is."""
    if seconds < 120:
        return f"{max(1, seconds):.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"


def printable(text: str) -> str:
    """Replace control characters: text from a guest or a peer must not move the cursor."""
    return "".join(c if c.isprintable() else "�" for c in text)


def _render_line(cells: Sequence[str], widths: Sequence[int], painted: Sequence[int]) -> str:
    padding: Callable[[int], str] = lambda i: " " * (widths[i] - len(cells[i]))  # noqa: E731
    texts = [(tint(c) if i in painted else c) + padding(i) for i, c in enumerate(cells)]
    return _GAP.join(texts).rstrip()
