"""Reads and describes the size that a VM gets at its next start."""

from __future__ import annotations

import click

from controlplane.cli.core import output as out
from controlplane.cli.vm.options import Document
from sdk.views.vm import NextSize
from shared.parts.next_size import Postponed

_WHY_POSTPONED: dict[str, str] = {
    Postponed.NO_ROOM: "there was not enough capacity",
    Postponed.START_FAILED: "it failed to start with the new size (see novacron vm events)",
}


def next_size_patch(size: Document, *, next_start: bool, takes_back: bool) -> Document:
    """Return the part of a patch for the options of `vm set`. Raises UsageError."""
    if next_start and takes_back:
        raise click.UsageError("--next-start and --no-next-size are mutually exclusive")
    if next_start and not size:
        raise click.UsageError("--next-start needs a size: add --vcpus, --memory or --flavor")
    if "flavor" in size and not next_start:
        raise click.UsageError("a flavor can only be applied at the next start: add --next-start")
    if next_start:
        return {"next_size": size}
    return {"next_size": None} if takes_back else {}


def size_words(size: NextSize) -> str:
    flavor = f" (flavor {size.flavor})" if size.flavor else ""
    return f"{size.vcpus} vCPUs, {out.mebibytes(size.memory_mib)}{flavor}"


def next_size_fields(size: NextSize | None) -> list[tuple[str, str]]:
    """Return the line of `vm show`, if a size waits."""
    if size is None:
        return []
    lines = [f"{size_words(size)}, pending until the next start"]
    if size.postponed:
        why = _WHY_POSTPONED.get(size.postponed, size.postponed)
        lines.append(f"its last start kept the old size: {why}")
    return [("Next size", "\n".join(lines))]
