"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from msgspec import Struct


class ReasonView(Struct, frozen=True):
    code: str = ""
    message: str = ""
