"""Defines recommendations: their kinds and ids, when one is outdated, and their dismissals."""

from __future__ import annotations

import enum
from datetime import datetime

from msgspec import Struct

from shared.model import AttemptState, Power, Record, Vm
from shared.records.volumes import Volume


class RecommendationKind(enum.StrEnum):
    TOO_LARGE = "too_large"
    TOO_SMALL = "too_small"
    IDLE = "idle"
    OFF = "off"
    UNATTACHED = "unattached"
    OLD_SNAPSHOTS = "old_snapshots"


SIZE_KINDS = frozenset({RecommendationKind.TOO_LARGE, RecommendationKind.TOO_SMALL})


class Dismissal(Struct, frozen=True, kw_only=True, gc=False):
    at: datetime
    by: str
    reason: str = ""


class Dismissals(Record, frozen=True, kw_only=True):
    """The dismissed recommendations of one VM or volume, by kind.

    The record has that object's id, and is deleted with it.
    """

    tenant: str
    kinds: dict[str, Dismissal]


class Premise(Struct, frozen=True, kw_only=True, gc=False):
    """What the record of a VM or volume said when a recommendation about it was made."""

    kind: RecommendationKind
    object: str
    vcpus: int = 0
    memory_mib: int = 0
    generation: int = 0
    change: int = 0
    snapshots: tuple[str, ...] = ()
    updated_at: datetime | None = None

    @property
    def id(self) -> str:
        """The id of the recommendation: its kind, and the unique part of its object's id."""
        return f"{self.kind.replace('_', '-')}-{self.object.partition('-')[2]}"


def parse_id(recommendation_id: str) -> tuple[RecommendationKind, str] | None:
    """Return the kind of a recommendation and its object's id; None for any other text."""
    for kind in RecommendationKind:
        prefix = f"{kind.replace('_', '-')}-"
        if recommendation_id.startswith(prefix):
            word = "volume" if kind is RecommendationKind.UNATTACHED else "vm"
            return kind, f"{word}-{recommendation_id.removeprefix(prefix)}"
    return None


def record_kind_of(kind: RecommendationKind) -> type[Vm | Volume]:
    return Volume if kind is RecommendationKind.UNATTACHED else Vm


def premise_of(kind: RecommendationKind, record: Vm | Volume) -> Premise:
    if isinstance(record, Volume):
        return Premise(
            kind=kind, object=record.id, change=record.change, updated_at=record.updated_at
        )
    return Premise(
        kind=kind,
        object=record.id,
        vcpus=record.spec.vcpus,
        memory_mib=record.spec.memory_mib,
        generation=record.status.generation,
        snapshots=_snapshot_ids(record) if kind is RecommendationKind.OLD_SNAPSHOTS else (),
    )


def why_outdated(premise: Premise, record: Vm | Volume) -> str:
    """Return what has happened to an object since a recommendation; empty if that still holds."""
    if record.deleting:
        return "is being deleted"
    if isinstance(record, Volume):
        is_same = record.vm is None and premise == premise_of(premise.kind, record)
        return "" if is_same else "has been attached or changed since"
    if premise.kind in SIZE_KINDS:
        return _why_size_outdated(premise, record)
    if premise.kind is RecommendationKind.OLD_SNAPSHOTS:
        is_same = premise.snapshots == _snapshot_ids(record)
        return "" if is_same else "now has different snapshots"
    power, attempt = record.spec.power, record.status.attempt
    if premise.generation != record.status.generation:
        return "has been started or moved since"
    if premise.kind is RecommendationKind.OFF:
        return "" if power is Power.STOPPED else "has been started since"
    runs = power is Power.RUNNING and attempt is not None and attempt.state is AttemptState.RUNNING
    return "" if runs else "is no longer running"


def _why_size_outdated(premise: Premise, vm: Vm) -> str:
    if (vm.spec.vcpus, vm.spec.memory_mib) != (premise.vcpus, premise.memory_mib):
        return "has been resized since"
    if vm.next_size is not None:
        return "already has a pending resize"
    return ""


def _snapshot_ids(vm: Vm) -> tuple[str, ...]:
    return tuple(snapshot.id for snapshot in vm.disks.snapshots if not snapshot.temporary)
