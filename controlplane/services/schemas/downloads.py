"""Defines what a use case returns for a file that clients download."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable

from msgspec import Struct


class Download(Struct, frozen=True, kw_only=True):
    """A file that never changes. ``read`` yields its bytes from one offset up to another."""

    name: str
    size_bytes: int
    sha256: str
    read: Callable[[int, int], AsyncGenerator[bytes]]


class Attachment(Struct, frozen=True, kw_only=True):
    """Content that is made while it is sent, so it has no ranges, and perhaps no known size.

    ``name`` is printable. ``pieces`` holds resources until it is closed.
    """

    name: str
    size_bytes: int | None
    pieces: AsyncGenerator[bytes]
