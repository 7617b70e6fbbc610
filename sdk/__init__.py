"""Calls NovaCron's API from Python; ``Client.from_environment()`` is the place to start."""

from __future__ import annotations
