"""Makes standard streams accept any text: they replace characters that their encoding lacks."""

from __future__ import annotations

import io
import os
from pathlib import Path
from typing import TextIO


def writable(stream: TextIO | None) -> TextIO:
    """Return a stream that replaces unsupported characters; a closed one becomes /dev/null."""
    if stream is None:
        return Path(os.devnull).open("w", encoding="utf-8")
    if isinstance(stream, io.TextIOWrapper):
        stream.reconfigure(errors="replace")
    return stream


def abandon(stream: TextIO) -> None:
    """Let the interpreter end quietly after the reader of a stream has gone."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
