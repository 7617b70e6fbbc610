"""Defines how followers send the leader the alert conditions that only they can see."""

from __future__ import annotations

from typing import Protocol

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


class FaultExchange(Protocol):
    @property
    def mine(self) -> FaultReport:
        """This replica's report. A new report is a new object, so ``is`` detects a change."""
        ...

    def take(self, replica: str, report: FaultReport) -> None:
        """Replace the last report of a follower."""
        ...
