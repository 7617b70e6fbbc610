"""Records what the balancer has done and found by itself, for all replicas and later leaders."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

# A node counts as busy above this part of its CPUs, at the week's busy moments: guests feel that.
BUSY_ABOVE = 0.85
# A schedule has up to 48 times a day, and a wrong clock may go back by a day.
WINDOWS_RETAINED = 64


class RebalanceAdvice(Struct, frozen=True, kw_only=True, gc=False):
    """The plan of ``at`` in short. ``broken`` and ``busy`` describe the first few of their counts.

    ``broken_count`` VMs break a hard rule, and ``busy_count`` nodes are busy; after the ``moves``
    it would be ``broken_after`` and ``busy_after``.
    """

    at: datetime
    broken: tuple[str, ...] = ()
    broken_count: int = 0
    broken_after: int = 0
    busy: tuple[str, ...] = ()
    busy_count: int = 0
    busy_after: int = 0
    moves: int = 0
    copy_gib: float = 0.0


class BalancerStatus(Struct, frozen=True, kw_only=True, gc=False):
    """``windows`` are the times of the last windows that have had their run, in the runs' order.

    ``advice`` is set while there is something to warn of. ``generation`` grows with each run and
    each change of the mode, which both put all earlier plans out of date.
    """

    windows: tuple[datetime, ...] = ()
    advice: RebalanceAdvice | None = None
    generation: int = 0

    def outdated(self) -> BalancerStatus:
        """Return the next generation, which has no advice yet."""
        return BalancerStatus(windows=self.windows, generation=self.generation + 1)
