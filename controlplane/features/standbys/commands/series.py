"""Writes the series of a VM's copies: where they are stored, and which of them count.

A copy is in its series only once its node has all of it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.resources.quotas import check_quotas
from controlplane.commands.restored import may_lack_copies
from controlplane.commands.standby_series import delete_series, put_series, retire, why_copies_stay
from controlplane.commands.tpm import save_firmware
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.commands.vm.attempts import is_lost
from shared.derived.standby_rules import present_series
from shared.derived.states import vm_phase
from shared.errors import StateConflict
from shared.model import Node, Vm, VmPhase
from shared.parts.tpm import EncryptedFirmware
from shared.records.standbys import Standby, StandbyCopy, StandbyDisk, StandbySeries, gib_by_pool

BY = Author("leader")
# Of what a node says about a failed transfer.
PROBLEM_CHARS_MAX = 500

# Raises StateConflict unless a node, by its id, has so many GiB more in each pool.
CapacityCheck = Callable[[Transaction, str, dict[str, int]], None]


class PlaceSeries(Struct, frozen=True, kw_only=True):
    """Reserves space on a node for a VM's next copies; those elsewhere stay until one arrives.

    Raises NotFound, StateConflict, QuotaExceeded.
    """

    vm_id: str
    standby_id: str
    node_id: str
    disks: tuple[StandbyDisk, ...]
    check: CapacityCheck

    def decide(self, transaction: Transaction) -> None:
        since = transaction.savepoint()
        vm = _covered(transaction, self.vm_id, self.standby_id)
        self.check(transaction, self.node_id, gib_by_pool(self.disks))
        before = present_series(transaction.standby_series_of(vm.id))
        series = _new_series(transaction, vm, self.standby_id)
        if before is not None and not before.node:
            series = replace(before, problem="")
        elif before is not None:
            keeps = bool(before.copies) or may_lack_copies(transaction.cluster(), before)
            put_series(transaction, replace(before, superseded=keeps, deleting=not keeps))
        put_series(transaction, replace(series, node=self.node_id, disks=self.disks))
        check_quotas(transaction, since)
        node = transaction.node(self.node_id)
        transaction.event(
            "vm.standby_placed", vm.id, BY, tenant=vm.tenant, node=node.id, node_name=node.name
        )


class NoteUnplaced(Struct, frozen=True, kw_only=True):
    """Records why no node takes a VM's copies. Raises NotFound, StateConflict."""

    vm_id: str
    standby_id: str
    why: str

    def decide(self, transaction: Transaction) -> None:
        vm = _covered(transaction, self.vm_id, self.standby_id)
        series = present_series(transaction.standby_series_of(vm.id))
        series = series or _new_series(transaction, vm, self.standby_id)
        put_series(transaction, replace(series, problem=self.why[:PROBLEM_CHARS_MAX]))


class ReserveDisks(Struct, frozen=True, kw_only=True):
    """Has a series follow its VM's disks, or another standby. Raises StateConflict,
    QuotaExceeded.
    """

    series_id: str
    standby_id: str
    disks: tuple[StandbyDisk, ...]
    check: CapacityCheck

    def decide(self, transaction: Transaction) -> None:
        since, series = transaction.savepoint(), _present(transaction, self.series_id)
        more = Counter(gib_by_pool(self.disks)) - Counter(gib_by_pool(series.disks))
        self.check(transaction, series.node, dict(more))
        put_series(transaction, replace(series, standby=self.standby_id, disks=self.disks))
        check_quotas(transaction, since)


class RecordCopy(Struct, frozen=True, kw_only=True):
    """Lets a copy count, and strikes all but the last ``keep`` and those of superseded series.

    Copies from before a disk was encrypted are struck too. It can be repeated. Raises StateConflict
    if the series gets no copies any more.
    """

    series_id: str
    copy: StandbyCopy
    keep: int
    firmware: EncryptedFirmware = EncryptedFirmware()

    def decide(self, transaction: Transaction) -> None:
        series = _present(transaction, self.series_id)
        if any(copy.id == self.copy.id for copy in series.copies):
            return
        saved = save_firmware(transaction, series.vm, self.firmware)
        encrypted = {(disk.name, disk.volume) for disk in self.copy.disks if disk.key}
        earlier = (
            copy
            for copy in series.copies
            if all(disk.key or (disk.name, disk.volume) not in encrypted for disk in copy.disks)
        )
        copies = (*earlier, replace(self.copy, firmware=saved))[-self.keep :]
        put_series(transaction, replace(series, copies=copies, problem=""))
        others = transaction.standby_series_of(series.vm)
        retire(transaction, (each for each in others if each.superseded))


class NoteProblem(Struct, frozen=True, kw_only=True):
    """Records why a series gets no copy; writes nothing if that is known."""

    series_id: str
    why: str

    def decide(self, transaction: Transaction) -> None:
        series = transaction.find(StandbySeries, self.series_id)
        if series is not None:
            put_series(transaction, replace(series, problem=self.why[:PROBLEM_CHARS_MAX]))


class RetireSeries(Struct, frozen=True, kw_only=True):
    """Has the copies of a VM deleted, unless a standby was created or changed since ``seen``, or
    they may be the VM's only data.
    """

    vm_id: str
    seen: tuple[Standby, ...]

    def decide(self, transaction: Transaction) -> None:
        transaction.check_readable(Vm, Node, Standby)
        series = transaction.standby_series_of(self.vm_id)
        vm = transaction.find(Vm, self.vm_id)
        if vm is not None and why_copies_stay(vm, series):
            return
        # Only its start shows whether a node that has rebooted still has the VM's disks.
        if vm is not None and (is_lost(transaction, vm) or vm_phase(vm) is VmPhase.STARTING):
            return
        tenants = {each.tenant for each in series}
        now = (each for each in transaction.all_of(Standby) if each.tenant in tenants)
        if all(each in self.seen for each in now):
            retire(transaction, series)


class ForgetSeries(Struct, frozen=True, kw_only=True):
    """Deletes the record of a series whose files are gone, or whose node was removed."""

    series_id: str

    def decide(self, transaction: Transaction) -> None:
        transaction.check_readable(Node)
        series = transaction.find(StandbySeries, self.series_id)
        if series is not None and (series.deleting or transaction.find(Node, series.node) is None):
            delete_series(transaction, series)


class NoteStandbyNode(Struct, frozen=True, kw_only=True):
    """Records on which node a VM would start from its standby unasked; empty for none."""

    vm_id: str
    node_id: str

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is not None and vm.status.standby_on != self.node_id:
            put_vm(transaction, replace(vm, status=replace(vm.status, standby_on=self.node_id)))


def _covered(transaction: Transaction, vm_id: str, standby_id: str) -> Vm:
    require_level(transaction, STORAGE_LEVEL, "a standby")
    transaction.resource(Standby, standby_id)
    vm = transaction.vm(vm_id)
    if vm.deleting:
        raise StateConflict(f"{vm.name!r} is being deleted")
    return vm


def _new_series(transaction: Transaction, vm: Vm, standby_id: str) -> StandbySeries:
    return StandbySeries(
        id=transaction.new_id("standby-series"),
        vm=vm.id,
        tenant=vm.tenant,
        standby=standby_id,
        created_at=transaction.now,
    )


def _present(transaction: Transaction, series_id: str) -> StandbySeries:
    series = transaction.find(StandbySeries, series_id)
    if series is None or series.superseded or series.deleting:
        raise StateConflict(f"{series_id} no longer receives copies")
    return series
