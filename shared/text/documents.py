"""Parses TOML and JSON that people write, and reports where they are wrong.

Most faults that a parser only calls invalid are characters that a word processor or a web page has
put in the place of plain ones: the message names the first of these.
"""

from __future__ import annotations

import json
import re
import tomllib
from typing import Any

import msgspec

from shared.errors import TextUnreadable

# Surrounds text that was copied out of a web page or a chat.
FENCE = "```"
INVISIBLE = "\u00ad\u200b\u200c\u200d\u200e\u200f\u2060\ufeff"
# Characters that look like a plain one or are invisible, each with what to do.
LOOKALIKES = {
    **dict.fromkeys("“”„‟″«»", 'write "'),
    **dict.fromkeys("‘’‚‛′´", "write '"),
    **dict.fromkeys("‐‑‒–—−", "write -"),
    **dict.fromkeys(
        "\u00a0\u2007\u202f\u3000", "it looks like a space: replace it with a normal space"
    ),
    **dict.fromkeys(INVISIBLE, "it is invisible: delete it"),
}
_LOOKALIKE = re.compile(f"[{''.join(LOOKALIKES)}]")


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Return the table in a text. Raises TextUnreadable."""
    try:
        return tomllib.loads(text)
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise TextUnreadable(f"{name}: is not TOML: {error}{lookalike(text)}") from error


def parse_json(text: str, name: str) -> Any:
    """Return the value in a text. Raises TextUnreadable."""
    try:
        return msgspec.json.decode(text)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        reason = _json_fault(text) or str(error)
        raise TextUnreadable(f"{name}: is not JSON: {reason}{lookalike(text)}") from error


def lookalike(text: str, first_line: int = 1) -> str:
    """Return a hint about the first character that looks like another; empty without one."""
    if text.lstrip().startswith(FENCE):
        return f"; it begins with {FENCE}, a Markdown fence: delete that line and the last one"
    found = _LOOKALIKE.search(text)
    if found is None:
        return ""
    character, line = found[0], text.count("\n", 0, found.start()) + first_line
    code = f"U+{ord(character):04X}"
    shown = f"{character} ({code})" if character.isprintable() else code
    return f"; line {line} has {shown}: {LOOKALIKES[character]}"


def _json_fault(text: str) -> str:
    """Return the fault with its line and column, which msgspec's parser does not report."""
    try:
        json.loads(text)
    except (ValueError, RecursionError) as error:
        return str(error)
    return ""
