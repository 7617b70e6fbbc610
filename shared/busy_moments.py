"""Defines the CPU use of VMs at the cluster's busiest moments, which the balancer looks at."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from msgspec import Struct

MOMENTS = 16


class BusyMoments(Struct, frozen=True, kw_only=True):
    """The same quarter hours of the last week for all VMs; none with less than a day of figures.

    ``cpus`` has the CPUs that a VM used at each. A VM that is missing there is unknown, not idle.
    ``unanswered`` names the replicas whose figures could not be had.
    """

    at: tuple[datetime, ...] = ()
    cpus: Mapping[str, Sequence[float]] = {}
    unanswered: tuple[str, ...] = ()
