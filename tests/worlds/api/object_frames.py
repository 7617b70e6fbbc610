"""Shares the fixtures of ``tests/unit/core/services/test_object_frames.py``."""

from __future__ import annotations

from typing import Any

from tests.worlds.api.stream_reader import Frame, Reader


def objects(frames: list[Frame]) -> dict[str, Any]:
    """Return the last row of each object."""
    return {frame.data["id"]: frame.data["row"] for frame in frames if frame.name == "object"}


async def leave(*readers: Reader) -> None:
    for reader in readers:
        reader.leave()
        await reader.task
