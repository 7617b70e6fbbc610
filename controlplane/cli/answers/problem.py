"""Defines answers of the API as the command reads them.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from msgspec import Struct

from sdk.errors import FieldError as FieldError
from sdk.errors import Problem as Problem


class ReasonView(Struct, frozen=True):
    code: str = ""
    message: str = ""
