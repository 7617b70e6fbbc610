"""Defines the base of the Structs that hold a secret."""

from __future__ import annotations

from msgspec import Struct


class Secret(Struct, frozen=True):
    """Shows none of its fields in logs and tracebacks."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(…)"

    def __rich_repr__(self) -> list[tuple[str, object]]:
        return []
