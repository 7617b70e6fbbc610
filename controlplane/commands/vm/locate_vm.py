"""Locates a VM after a restore, from all nodes' reports on its domains. Pure and total.

A running guest wins over the record and over every other domain. Where only a guess could decide,
the VM is left alone until the reports change: two that run, or one paused beside another. A stopped
domain proves that the VM was there, not that it is nowhere else; the reports of all nodes prove
that.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from shared.journals.migration import EndState
from shared.messages.queries import Sighting
from shared.model import ObservedPower


class ReportedDomain(Struct, frozen=True, kw_only=True):
    """A domain from a node's report, in one boot of that node."""

    node_id: str
    node_name: str
    boot_id: str
    sighting: Sighting

    @property
    def generation(self) -> int:
        return self.sighting.generation

    def __str__(self) -> str:
        return f"{self.node_name} (generation {self.generation})"


class ReleasedDomain(Struct, frozen=True, kw_only=True):
    """A domain with a VM's UUID that is not managed as that VM: it was released."""

    node_id: str
    node_name: str
    boot_id: str
    power: ObservedPower


class Located(Struct, frozen=True, kw_only=True):
    """The VM's domain. ``others`` are further domains of it, which stay untouched.

    ``at_rest``: the domain is stopped. ``sure``: a stopped domain is known to be safe to restart.
    """

    seen: ReportedDomain
    at_rest: bool = False
    sure: bool = True
    others: tuple[ReportedDomain, ...] = ()


class Undecided(Struct, frozen=True):
    why: str


class NotFoundAnywhere(Struct, frozen=True):
    """No node has a domain of the VM that is as new as its record."""


VmLocation = Located | Undecided | NotFoundAnywhere

_PAUSED = frozenset({EndState.HELD, EndState.AWAY, EndState.READY})
_STOPPED_STATES = frozenset({EndState.DOWN, EndState.NEVER_RAN})


def is_stopped(seen: ReportedDomain) -> bool:
    return seen.sighting.end in _STOPPED_STATES


def locate(seen: Sequence[ReportedDomain], recorded_generation: int) -> VmLocation:
    """Return a VM's location; ``recorded_generation`` is that of its recorded attempt."""
    running = [each for each in seen if each.sighting.end is EndState.RUNNING]
    paused = [each for each in seen if each.sighting.end in _PAUSED]
    at_rest = [each for each in seen if is_stopped(each)]
    moving = [each for each in seen if each not in (*running, *paused, *at_rest)]
    if moving:
        return Undecided(f"it is being migrated, as reported by {_listed(moving)}")
    if len(running) > 1:
        return Undecided(f"it is running on more than one node: {_listed(running)}")
    if running:
        return _running_one(running[0], paused, seen)
    if len(paused) > 1:
        return Undecided(
            f"it is paused on {_listed(paused)}, and it is unknown which of these has the latest "
            "state"
        )
    if paused:
        return _paused_one(paused[0], at_rest, recorded_generation)
    newest = max(at_rest, key=lambda each: each.generation, default=None)
    if newest is None or newest.generation < recorded_generation:
        return NotFoundAnywhere()
    return Located(
        seen=newest,
        at_rest=True,
        sure=not newest.sighting.departing,
        others=_others(newest, seen),
    )


def _running_one(
    runs: ReportedDomain, paused: list[ReportedDomain], seen: Sequence[ReportedDomain]
) -> VmLocation:
    """Return the running domain, unless one is paused elsewhere that no migration left behind."""
    rivals = [
        each
        for each in paused
        if each.sighting.end is not EndState.AWAY or each.generation > runs.generation
    ]
    if rivals:
        return Undecided(f"it is running on {runs}, and is paused on {_listed(rivals)}")
    return Located(seen=runs, others=_others(runs, seen))


def _paused_one(
    paused: ReportedDomain, at_rest: list[ReportedDomain], recorded_generation: int
) -> VmLocation:
    """Return the paused domain, unless its guest may have continued elsewhere since."""
    newer = [each for each in at_rest if each.generation > paused.generation]
    if newer:
        return Undecided(
            f"it is paused on {paused}, but a newer generation has stopped on {_listed(newer)}"
        )
    if paused.sighting.departing:
        return Undecided(
            f"it is paused on {paused}, which had started to migrate it to another node: if no "
            "other node has it, power it off there (virsh destroy), and start the VM"
        )
    if paused.generation < recorded_generation:
        return Undecided(f"it is paused on {paused}, but the backup records a newer generation")
    return Located(seen=paused, others=_others(paused, at_rest))


def _others(one: ReportedDomain, seen: Sequence[ReportedDomain]) -> tuple[ReportedDomain, ...]:
    return tuple(each for each in seen if each is not one)


def _listed(seen: Sequence[ReportedDomain]) -> str:
    return " and ".join(str(each) for each in seen)
