"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from msgspec import Struct

from ..errors import Problem
from .operation import OperationView
from .plan import PlannedVm


class BatchItem(Struct, frozen=True):
    vm: str | None = None
    vm_name: str = ""
    operation: OperationView | None = None
    problem: Problem | None = None
    plan: PlannedVm | None = None
