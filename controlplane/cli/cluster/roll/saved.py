"""Keeps a run's commands on this machine, since the control plane must never supply them."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from urllib.parse import quote

import msgspec

from controlplane.cli.core.context import FILE_MODE
from shared.runtime import durable_files


class ShellCommand(msgspec.Struct, frozen=True):
    text: str
    directory: str


def saved_path(environ: Mapping[str, str], run_id: str) -> Path:
    root = environ.get("XDG_STATE_HOME") or Path(environ.get("HOME", "/"), ".local", "state")
    return Path(root, "novacron", "rolls", f"{quote(run_id, safe='')}.json")


def save(path: Path, commands: Mapping[str, ShellCommand]) -> None:
    """Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    durable_files.replace(path, msgspec.json.encode(commands), FILE_MODE)


def load(path: Path) -> dict[str, ShellCommand]:
    """Return the commands by their option; none if the file is missing or damaged."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, ShellCommand])
    except (OSError, msgspec.DecodeError):
        return {}
