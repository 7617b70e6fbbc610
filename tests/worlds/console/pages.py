"""Shares the fixtures of ``tests/console/core/test_pages.py``."""

from __future__ import annotations

NARROW = {"width": 320, "height": 640}
WIDTHS = "() => [document.documentElement.scrollWidth, innerWidth]"
