"""Provides the fixtures and builders of ``tests/console/test_pages.py`` to other tests."""

from __future__ import annotations

NARROW = {"width": 320, "height": 640}
WIDTHS = "() => [document.documentElement.scrollWidth, innerWidth]"
