"""Reads ``rome/web-1`` in a command line as ``--cell rome web-1``."""

from __future__ import annotations

import re

import click

from controlplane.cli.core.command_tree import Level
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.parameter_kinds import kind_of

# What lists of all cells show in this form. No name of these kinds has a slash.
_KINDS = frozenset({"vm", "node"})
_PREFIXED = re.compile(r"([a-z0-9][a-z0-9.-]*)/([a-z0-9][a-z0-9.-]*)")


def without_cell_prefixes(command: Level, words: list[str], invocation: Invocation) -> list[str]:
    """Return the words with plain names, and choose their cell. Raises UsageError."""
    context = command.context
    is_creation = context.command_path.endswith(" vm create")
    cells: set[str] = set()
    plain = list(words)
    for parameter in context.command.params:
        if parameter.name == "args":  # These belong to a container's program.
            continue
        is_name = is_creation or kind_of(context, parameter) in _KINDS
        if not (isinstance(parameter, click.Argument) and is_name):
            continue
        # ``vm label`` has KEY=VALUE and KEY- among its VMs.
        texts = command.texts(parameter.name)
        names = [text for text in texts if "=" not in text and not text.endswith("-")]
        matches = [_PREFIXED.fullmatch(name) for name in names]
        if any(matches) and not all(matches):
            raise click.UsageError("write the cell before all names, or use --cell", context)
        for match in filter(None, matches):
            cells.add(match[1])
            plain[plain.index(match[0], command.start)] = match[2]
    if len(cells) > 1:
        named = " and ".join(sorted(cells))
        raise click.UsageError(f"a command works in one cell, not in {named}", context)
    if not cells:
        return words
    (invocation.cell,) = cells
    return [word for word in plain if word != "--all-cells"]
