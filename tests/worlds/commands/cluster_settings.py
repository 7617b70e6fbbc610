"""Shares the fixtures of ``tests/unit/core/commands/cluster/test_settings.py``."""

from __future__ import annotations

from typing import Any

PATH = "/api/v1/cluster/settings"


def limits(body: dict[str, Any]) -> dict[str, float | str]:
    return {each["name"]: each["value"] for each in body["limits"]}
