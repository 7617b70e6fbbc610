"""Defines how followers send the leader the alert conditions that only they can see."""

from __future__ import annotations

from msgspec import Struct


class SeenFault(Struct, frozen=True):
    """A fault, and how long it has lasted."""

    rule: str
    subject: tuple[str, ...]
    value: float
    lasted_s: float


class FaultReport(Struct, frozen=True):
    """What only one replica knows: faults, and the ids of the alerts whose fault is over."""

    faults: tuple[SeenFault, ...] = ()
    over: tuple[str, ...] = ()
