"""Remembers what people have decided, also when a restore has made the cluster forget it.

A value is *possible* from the moment it is asked for, until another one is acknowledged. Times are
the simulation's own, which no machine's clock affects. docs/testing.md has the rules.
"""

from __future__ import annotations

import enum
import math
from collections import Counter
from typing import Any

from msgspec import Struct

from shared.derived.vm_properties import all_files
from shared.model import Record, Vm
from shared.parts.membership import Health
from tests.sim.virtual_loop import true_time_s

# A request whose outcome is unknown may still be committed for so long, by a suspended replica.
DOUBT_S = 150.0
# Clocks that drift are off by less than this, and those that jump by more.
DRIFT_S = 60.0


class Setting(enum.StrEnum):
    """Of a VM, a VM group, a schedule or a backup plan."""

    EXPIRY = "expiry"
    PROTECTED = "protected"
    FILTERED = "filtered"
    TPM = "tpm"
    COUNT = "count"
    TEMPLATE = "template"
    KEEP = "keep"
    SHUTDOWN_AT = "shutdown at"


class Term(Struct, frozen=True):
    """A VM's expiry; a job has no ``until_s``."""

    until_s: float | None
    keep_s: int


class Asked(Struct, frozen=True):
    """A person is about to ask for a value. ``subject`` is a VM's id, or an object's name."""

    subject: str
    setting: Setting
    value: Any
    time_s: float


class Answered(Struct, frozen=True):
    """The request for a subject's setting is done; or refused, or with None, nobody knows."""

    subject: str
    setting: Setting
    is_done: bool | None


class FilterSeen(Struct, frozen=True):
    """A guest's traffic has begun or ceased to pass a filter."""

    vm_id: str
    is_filtered: bool


class AddressesSeen(Struct, frozen=True):
    """A guest begins to run with ``addresses``, while ``others`` run with theirs, by VM id."""

    vm_id: str
    addresses: tuple[str, ...]
    others: tuple[tuple[str, str], ...]


class SecretGone(Struct, frozen=True):
    """No node and no record has a TPM's secret; or, with ``at_start``, its guest lacks it."""

    vm_id: str
    at_start: bool = False


class InstanceDeleted(Struct, frozen=True):
    """A provider begins to terminate the instance of a VM."""

    vm_id: str


class BackupDeleted(Struct, frozen=True):
    """A vault has deleted a backup of a VM, and has ``left`` others."""

    vm_id: str
    left: int
    time_s: float


DecisionEvent = (
    Asked | Answered | FilterSeen | AddressesSeen | SecretGone | InstanceDeleted | BackupDeleted
)
Records = tuple[tuple[type[Record], str, Record | None], ...]


class Decision(Struct):
    """``latest`` was acknowledged last. ``doubts`` are requests without an answer."""

    possible: list[Any] = []
    latest: Asked | None = None
    doubts: list[Asked] = []
    # The values that were replaced, each with the time of that.
    earlier: list[tuple[Any, float]] = []


class DecisionReplay:
    """Is empty in a cluster whose people announce no decisions."""

    def __init__(self) -> None:
        self.all: dict[tuple[str, Setting], Decision] = {}
        # The last record of every VM, also of one that a restore has lost; and the lost records.
        self.vms: dict[str, Vm] = {}
        self.lost: dict[str, Vm] = {}
        self.lost_s = 0.0
        self.older_snapshots: set[str] = set()
        # What was deleted, and what of that a restored backup may still record.
        self.deleted_snapshots: set[str] = set()
        self.erased: set[str] = set()
        self.erased_before_loss: set[str] = set()
        # VM and node of each cleanup after a migration whose record was lost.
        self.lost_cleanups: set[tuple[str, str]] = set()
        # The files that records have named since the last restore.
        self.recorded_files: set[str] = set()
        self._delete_asked_s: dict[str, float] = {}
        self.snapshots_asked: set[str] = set()
        # VMs whose deletion was committed; members that were dispensable when their removal began.
        self.given_up: set[str] = set()
        self.dispensable: set[str] = set()
        self.powered_off: set[str] = set()
        # Each request to remove a VM's filter allows that once.
        self.unfilters: Counter[str] = Counter()
        self._ids: dict[str, str] = {}

    def possible(self, subject: str, setting: Setting, *default: Any) -> list[Any]:
        decision = self.all.get((subject, setting))
        return list(default) if decision is None else decision.possible

    def possible_since(self, subject: str, setting: Setting, time_s: float) -> list[Any]:
        decision = self.all.get((subject, setting), Decision())
        return decision.possible + [value for value, end_s in decision.earlier if end_s >= time_s]

    def is_lost(self, subject: str, setting: Setting) -> bool:
        """Return whether a restore may have lost a decision, which nobody has repeated yet."""
        latest = self.all[subject, setting].latest
        return latest is not None and latest.time_s < self.lost_s

    def ask_deletion(self, vm_id: str) -> None:
        if self.all:
            self._delete_asked_s[vm_id] = true_time_s()

    def is_deletion_asked(self, vm_id: str) -> bool:
        """Return whether a request may be under way; one that was refused allows nothing later."""
        return true_time_s() - self._delete_asked_s.get(vm_id, -math.inf) < DOUBT_S

    def take(self, event: DecisionEvent) -> None:
        if isinstance(event, Asked):
            self._asked(event)
        elif isinstance(event, Answered):
            self._answered(event)
        elif isinstance(event, FilterSeen) and not event.is_filtered:
            self.unfilters[event.vm_id] -= 1

    def commit(self, records: Records, *, restoring: bool) -> None:
        for kind, vm_id, record in records if self.all else ():
            known = self.vms.get(vm_id)
            if kind is Vm and (record is None or record.deleting) and not restoring:
                self.given_up.add(vm_id)
            if not isinstance(record, Vm):
                continue
            if known is None:
                self._rename(record)
            if record.member is None or record.member.removal is None:
                self.dispensable.discard(vm_id)
            elif not restoring and self.is_dispensable(record):
                self.dispensable.add(vm_id)
            if known is not None and not restoring:
                left = {snapshot.id for snapshot in record.disks.snapshots}
                self.deleted_snapshots.update(
                    s.id for s in known.disks.snapshots if s.id not in left
                )
            self.vms[vm_id] = record
            if self.lost:
                files = all_files(vm_id, record.spec, record.disks)
                self.recorded_files.update(file.name for file in files)

    def lose(self, vms: dict[str, Vm]) -> None:
        self.lost |= vms
        # A node also deletes what it was told to before the loss.
        discarded = {file.name for vm in vms.values() for file in vm.disks.discarded}
        self.erased_before_loss = self.erased | discarded
        for vm in vms.values():
            nodes = {left.node for left in vm.status.leftovers} - {vm.status.node}
            if vm.status.migration is not None:  # The guest may have left before the switchover.
                nodes.add(vm.status.migration.source)
            self.lost_cleanups.update((vm.id, node_id) for node_id in nodes)
        self.lost_s = true_time_s()
        self.older_snapshots |= {
            snapshot.id for vm in vms.values() for snapshot in vm.disks.snapshots
        }
        self.dispensable.clear()
        self.recorded_files.clear()
        for decision in self.all.values():
            decision.doubts.clear()

    def is_dispensable(self, vm: Vm) -> bool:
        """Return whether a member has failed, or its group has enough others."""
        if vm.member is None:
            return False
        others = sum(
            other.member is not None and other.member.group == vm.member.group
            for other in self.vms.values()
            if other.id != vm.id and other.id not in self.given_up
        )
        counts = self.possible(vm.member.group_name, Setting.COUNT)
        return vm.member.health is Health.FAILING or any(others >= count for count in counts)

    def _rename(self, vm: Vm) -> None:
        """Keep what was asked for a new VM under its id."""
        for setting in Setting if vm.name not in self._ids else ():
            if (decision := self.all.pop((vm.name, setting), None)) is not None:
                self.all[vm.id, setting], self._ids[vm.name] = decision, vm.id

    def _asked(self, asked: Asked) -> None:
        subject = self._ids.get(asked.subject, asked.subject)
        default = [False] if asked.setting is Setting.PROTECTED else []
        decision = self.all.setdefault((subject, asked.setting), Decision(possible=default))
        decision.possible.append(asked.value)
        decision.doubts.append(asked)
        if (asked.setting, asked.value) == (Setting.FILTERED, False):
            self.unfilters[subject] += 1

    def _answered(self, answer: Answered) -> None:
        decision = self.all[self._ids.get(answer.subject, answer.subject), answer.setting]
        if answer.is_done is None:
            return
        asked = decision.doubts.pop()
        if not answer.is_done:
            decision.possible.remove(asked.value)
            return
        late = [doubt.value for doubt in decision.doubts if asked.time_s - doubt.time_s < DOUBT_S]
        decision.earlier += [(value, asked.time_s) for value in decision.possible]
        decision.latest, decision.possible = asked, [asked.value, *late]
