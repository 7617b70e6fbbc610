"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from msgspec import Struct

from .operation import OperationView


class CellOfferView(Struct, frozen=True):
    cell: str = ""
    fits: bool = False
    code: str = ""
    reason: str = ""
    price: str | None = None
    currency: str | None = None
    endpoints: tuple[str, ...] = ()


class CellPlanView(Struct, frozen=True):
    cell: str | None = None
    problem: str = ""
    cells: tuple[CellOfferView, ...] = ()


class CellCreationView(Struct, frozen=True):
    cell: str = ""
    tenant: str = ""
    operation: OperationView = OperationView()
    unanswered: tuple[str, ...] = ()
