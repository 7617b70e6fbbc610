"""Events by which the witness of imports tells the judge of a broken promise."""

from __future__ import annotations

from msgspec import Struct


class BothGuests(Struct, frozen=True):
    """NovaCron has started one guest of an import while the other one runs, or may."""

    complaint: str


class UnprovenOff(Struct, frozen=True):
    """A new guest got its right, and neither source nor person had said that the old one is off."""

    complaint: str


class WrongImport(Struct, frozen=True):
    """A new guest starts with other data than its old one had."""

    complaint: str


class NeedlessOrder(Struct, frozen=True):
    """An old guest that has the right to run was shut down or locked."""

    complaint: str


ImportEvent = BothGuests | UnprovenOff | WrongImport | NeedlessOrder
