r"""Converts between file names, which are bytes, and printable text. Pure.

A byte that is not part of a printable UTF-8 character is written ``\xNN``, and a backslash ``\\``.
"""

from __future__ import annotations

import re

_ESCAPE = re.compile(rb"\\(\\|x[0-9a-fA-F]{2})")


def escaped(name: bytes) -> str:
    text = name.decode(errors="surrogateescape").replace("\\", "\\\\")
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else _in_hex(char) for char in text)


def unescaped(text: str) -> bytes:
    """A backslash that begins no escape sequence stands for itself."""
    return _ESCAPE.sub(
        lambda found: b"\\" if found[1] == b"\\" else bytes.fromhex(found[1][1:].decode()),
        text.encode(errors="surrogateescape"),
    )


def _in_hex(char: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in char.encode(errors="surrogateescape"))
