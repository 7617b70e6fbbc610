"""Defines the types of names, labels and references that users give, with their limits."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

Name = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=63,
        pattern=r"^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$",
        description="lowercase letters, digits, dots and hyphens; starts and ends with a letter or "
        "digit",
    ),
]
LabelValue = Annotated[str, Meta(max_length=63, pattern=r"^[A-Za-z0-9._-]*$")]
LABELS_MAX = 32
Labels = Annotated[dict[Name, LabelValue], Meta(max_length=LABELS_MAX)]
# One line of text for people.
OneLine = Annotated[str, Meta(max_length=256, pattern=r"^[^\x00-\x1f\x7f]*$")]
# Long enough for an id or a name; a longer text can be neither.
Reference = Annotated[str, Meta(min_length=1, max_length=63)]
Hostname = Annotated[str, Meta(max_length=63, pattern=r"^[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?$")]


def normal_name(typed: str) -> str:
    """Return a name as it is stored: phones add a capital, and a space at the end."""
    return typed.strip().lower()
