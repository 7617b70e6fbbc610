"""Starts a VM from a copy of its standby, once its own node is proven off, or has let it go.

One transaction binds the VM to the standby's node, makes the copy's files its disks, and makes
volumes of the old ones. Before it nothing has happened; after it the old node, if it returns, ends
a guest that still runs there and keeps the disks.

A person may also start a stopped VM whose node answers, for example after that node has lost the
disks. The guest then starts only when the old node has reported that the domain is gone.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.admission_rules import needs_expiry
from controlplane.commands.conditions import without_condition
from controlplane.commands.deleted.freed_volumes import free_volumes
from controlplane.commands.generation_ids import with_new_generation_id
from controlplane.commands.member_health import check_grace_available
from controlplane.commands.node.node_off import bound_elsewhere, check_rebind
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import may_lack_copies
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.standby_series import delete_series, put_series, retire
from controlplane.commands.start_order.queue import dequeued
from controlplane.commands.tpm import replace_firmware, saved_firmware, tpm_of
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.commands.vm.backup_claims import without_backup_claim
from controlplane.commands.vm.snapshots import with_new_overlays
from controlplane.features.standbys.commands.salvage import salvage_disks
from shared.derived.container_settings import differing_settings, settings_for_copy
from shared.derived.disk_claims import backup_tie
from shared.derived.snapshot_memory import own_memory_files
from shared.derived.standby_rules import (
    REWOUND,
    StandbyCopyRef,
    copies_elsewhere,
    lacks_nothing,
    missing_disks,
    missing_time,
    standby_of,
    why_held,
    why_not_by_itself,
)
from shared.derived.unpinned_vms import is_stopped
from shared.derived.vm_properties import AS_RECORDED, data_elsewhere, present_origins
from shared.errors import NotFound, StateConflict
from shared.journals.standby_starts import StandbyJournal, StandbyStart
from shared.model import DisksBefore, DiskSpec, Node, Operation, Power, Vm
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.encryption.disk_keys import DiskKey
from shared.parts.tpm import EncryptedFirmware
from shared.records.standbys import Standby, StandbyCopy, StandbySeries
from shared.records.volumes import Volume
from shared.text.standby_text import missing_words

STANDBY_START = "vm.standby_start"
# The standby's node may have to finish a merge of large files first.
START_DEADLINE = timedelta(hours=1)
_STAYS_EXPIRED = (
    "it stays stopped: it has expired, and an admission rule requires a new date (novacron vm set "
    "--for)"
)

NodeCheck = Callable[[Transaction, Vm, str], None]


class RequestStandbyStart(Struct, frozen=True, kw_only=True, tag="request_standby_start"):
    """Begins a VM's start from a copy, by default its newest. Returns the operation's id.

    Without ``asked`` no person has chosen it, and the VM's standby has to allow it. A repeated
    request returns the operation in progress. Raises NotFound, UpgradeUnfinished, StateConflict.
    """

    vm_id: str
    copy_id: str = ""
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author
    asked: bool = True

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "a start from a standby")
        vm = transaction.vm(self.vm_id)
        for in_progress in transaction.operations_on(vm.id):
            if isinstance(in_progress.saga, StandbyJournal):
                if self.copy_id not in ("", in_progress.saga.copy) or in_progress.undoing:
                    raise StateConflict(
                        f"{in_progress.id} is already starting {vm.name!r} from a copy"
                    )
                return in_progress.id
        copy_ref = chosen_copy(vm, transaction.standby_series_of(vm.id), self.copy_id)
        journal = StandbyJournal(series=copy_ref.series.id, copy=copy_ref.copy.id, asked=self.asked)
        _check_start(transaction, vm, journal)
        if vm.spec.power is Power.STOPPED:
            check_grace_available(transaction, vm)
        operation = new_saga(
            transaction,
            STANDBY_START,
            target=vm.id,
            tenant=vm.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=START_DEADLINE,
            journal=journal,
        )
        open_saga(transaction, operation)
        if self.asked:
            transaction.audit(STANDBY_START, vm.id, self.by, vm.tenant)
        return operation.id


class Confirmed(Struct, frozen=True):
    """The files of a copy, as its node has told them while the record was ``series``."""

    series: StandbySeries
    chains: tuple[DiskFiles, ...]
    other_files: tuple[PoolFile, ...]


def journal_of(operation: Operation) -> StandbyJournal:
    assert isinstance(operation.saga, StandbyJournal), "only starts from standbys come here"
    return operation.saga


def chosen_copy(vm: Vm, series: list[StandbySeries], copy_id: str) -> StandbyCopyRef:
    """Return a copy on another node than the VM's, by default the newest. Raises NotFound,
    StateConflict.
    """
    copies = copies_elsewhere(series, vm)
    if not copies:
        raise StateConflict(f"no other node has a copy of the disks of {vm.name!r}")
    found = [copy for copy in copies if copy_id in ("", copy.copy.id)]
    if not found:
        raise NotFound(f"{vm.name!r} no longer has the copy {copy_id}: see novacron vm explain")
    return found[-1]


def why_no_start(vm: Vm, node: Node) -> str:
    """Return why a VM cannot start from any copy at present; empty if it can. ``node`` is its."""
    if (why := why_held(vm)) or node.is_off:
        return why
    if node.unreachable_since is not None:
        return (
            "its node is not confirmed off, so its guest may still be running: if the machine is "
            "off, an administrator must confirm that first (novacron node confirm-off)"
        )
    if vm.spec.power is not Power.STOPPED or not is_stopped(vm):
        return (
            "it is not stopped, and its node is not confirmed off: stop it first (novacron vm stop "
            f"{vm.name})"
        )
    return backup_tie(vm) or data_elsewhere(vm)


def disk_notes(vm: Vm, own: Node, copy: StandbyCopy) -> list[str]:
    """Return what a start from a copy does to a VM's disks besides losing the latest writes."""
    notes = [
        f"disk {name!r} is not in the copy: it is detached, and keeps its data"
        for name in missing_disks(copy, vm)
    ]
    container, why_stopped = settings_for_copy(copy, vm)
    if container is not None and (changed := differing_settings(container, vm.seed, vm)):
        notes.append(f"these settings return with the copy's image: {', '.join(changed)}")
    if why_stopped:
        notes.append(why_stopped)
    notes += (
        f"the container cannot start without it: run novacron vm set {vm.name} --unmount {one.disk}"
        for one in (() if container is None else container.mounts)
        if one.disk in missing_disks(copy, vm)
    )
    if vm.disks.rewound > copy.change:
        notes.append(f"the copy {REWOUND}, and has the data from before that")
    for name, flag, then, now in (
        ("a TPM", "--tpm", copy.tpm, vm.spec.hardware.tpm),
        ("Secure Boot", "--secure-boot", copy.secure_boot, vm.spec.boot.secure_boot),
    ):
        if then and not now and not lacks_nothing(copy, vm):
            notes.append(
                f"the copy was made with {name}, which the VM no longer has: if the guest cannot "
                f"unlock its disks, stop it and run novacron vm set {vm.name} {flag}"
            )
    pools = {disk.name: disk.pool for disk in _disks_from(vm, copy)}
    notes += [
        f"disk {disk.name!r} leaves the shared pool {disk.pool}: it continues from the copy, in "
        f"pool {pools[disk.name]}, and its original becomes a salvaged volume that other nodes "
        "can attach"
        for disk in vm.spec.disks
        if disk.pool in own.shared_pools and disk.name in pools
    ]
    return notes


def start_from(confirmed: Confirmed, check: NodeCheck) -> Effect:
    """Return the effect that binds a VM to a confirmed copy. It raises StateConflict."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, journal = transaction.vm(operation.target), journal_of(operation)
        if transaction.find(StandbySeries, journal.series) != confirmed.series:
            raise StateConflict("the copies changed after the standby node confirmed one")
        copy = _check_start(transaction, vm, journal)
        vm = without_backup_claim(transaction, vm)
        lost = transaction.node(vm.status.node or "")
        new_node = transaction.node(confirmed.series.node)
        check_rebind(transaction, vm, lost)
        check(transaction, vm, new_node.id)
        by = Author(operation.by)
        disks = _disks_from(vm, copy)
        if vm.spec.container is not None and vm.disks.rewound > copy.change:
            disks = (replace(disks[0], source=None), *disks[1:])  # It may have an earlier image.
        missing = missing_time(copy, vm, lost, transaction.now)
        salvaged = salvage_disks(transaction, vm, disks, by)
        started = _with_disks(transaction, vm, disks, confirmed, copy)
        container, why_stopped = settings_for_copy(copy, vm)
        is_expired = bool(vm.expiry and vm.expiry.expired_at and needs_expiry(transaction, vm))
        power = Power.STOPPED if why_stopped or is_expired else started.spec.power
        started = replace(started, spec=replace(started.spec, container=container, power=power))
        started = with_new_generation_id(transaction, started)
        started = replace_firmware(transaction, started, _firmware_of(transaction, vm, copy))
        status = replace(
            without_condition(bound_elsewhere(transaction, vm, lost, new_node, ()), AS_RECORDED),
            kept_gib={},
            crashes=0,
            not_before=None,
            standby_on="",
            standby_start=StandbyStart(
                at=transaction.now, missing_from=copy.at, missing_until=copy.at + missing
            ),
            salvaged=(*vm.status.salvaged, *salvaged),
        )
        *others, old = status.leftovers  # Its snapshots are gone, and so is their memory.
        old = replace(old, memory=own_memory_files(vm.disks))
        status = replace(status, leftovers=(*others, old))
        started = replace(started, status=status)
        put_vm(transaction, dequeued(transaction, started) if journal.asked else started)
        # Its files are the VM's now, and the copies elsewhere are of disks that it has left.
        delete_series(transaction, confirmed.series)
        retire(transaction, transaction.standby_series_of(vm.id))
        notes = _record_start(transaction, vm, transaction.vm(vm.id), copy, by)
        notes += [_STAYS_EXPIRED] if is_expired else []
        return replace(operation, notes=(*operation.notes, *notes))

    return effect


def drop_incomplete_copy(transaction: Transaction, operation: Operation) -> Operation:
    """Take a copy out of its series, since its node lacks a file of it."""
    journal = journal_of(operation)
    series = transaction.find(StandbySeries, journal.series)
    if series is not None:
        copies = tuple(copy for copy in series.copies if copy.id != journal.copy)
        put_series(transaction, replace(series, copies=copies))
    return replace(operation, saga=replace(journal, is_missing=True))


def _check_start(transaction: Transaction, vm: Vm, journal: StandbyJournal) -> StandbyCopy:
    """Return the copy after checking that the VM may start from it. Raises StateConflict."""
    node, series = transaction.node(vm.status.node or ""), transaction.standby_series_of(vm.id)
    copy = chosen_copy(vm, series, journal.copy).copy
    why = why_no_start(vm, node)
    if not why and not journal.asked:
        standby = standby_of(transaction.all_of(Standby), vm)
        why = why_not_by_itself(standby, vm, node, series, transaction.now)
        # Also covers a node that answers, from which only a stopped VM starts.
        why = why or ("its desired state is stopped" if vm.spec.power is Power.STOPPED else "")
    if why:
        raise StateConflict(f"{vm.name!r} cannot start from its standby: {why}")
    return copy


def _firmware_of(transaction: Transaction, vm: Vm, copy: StandbyCopy) -> EncryptedFirmware:
    """Return a copy's state, except what a user has replaced since for exactly these disks."""
    if not copy.firmware:
        return EncryptedFirmware()
    saved = saved_firmware(transaction, copy.firmware)
    if not lacks_nothing(copy, vm):
        return saved
    is_replaced = tpm_of(transaction, vm.id).current.generation > copy.generation
    return EncryptedFirmware(
        tpm=None if is_replaced else saved.tpm,
        uefi_variables=b"" if vm.uefi_restored else saved.uefi_variables,
    )


def _disks_from(vm: Vm, copy: StandbyCopy) -> tuple[DiskSpec, ...]:
    """Return the VM's disks that are in a copy, in its pools; volumes may have come and gone."""
    pools = {(disk.name, disk.volume): disk.pool for disk in copy.disks}
    return tuple(
        replace(disk, pool=pools[disk.name, disk.volume])
        for disk in vm.spec.disks
        if (disk.name, disk.volume) in pools
    )


def _with_disks(
    transaction: Transaction,
    vm: Vm,
    disks: tuple[DiskSpec, ...],
    confirmed: Confirmed,
    copy: StandbyCopy,
) -> Vm:
    """Return a VM that is to run over a copy's files, by a change that is never reverted."""
    free_volumes(transaction, vm, retained=disks)
    power = Power.RUNNING if vm.spec.power is Power.STOPPED else vm.spec.power
    vm = replace(vm, spec=replace(vm.spec, disks=disks, power=power))
    chains = {chain.disk: chain for chain in confirmed.chains}
    below = tuple(chains.pop(disk.name) for disk in disks)
    pools = {disk.name: disk.pool for held in confirmed.series.copies for disk in held.disks}
    detached = (
        PoolFile(pool=pools[c.disk], name=name) for c in chains.values() for name in c.files
    )
    if vm.disks.move is not None:
        # The old node deletes the copies of that move by their names, if it returns.
        vm = replace(vm, disks=replace(vm.disks, change=max(vm.disks.change, vm.disks.move.change)))
    number = vm.disks.change + 1
    # After a restore of the cluster, the other files may be newer copies.
    others = (
        () if may_lack_copies(transaction.cluster(), confirmed.series) else confirmed.other_files
    )
    names = {disk.name for disk in disks}
    keys = tuple(
        DiskKey(disk.name, disk.key) for disk in copy.disks if disk.key and disk.name in names
    )
    state = DiskState(change=number, rewound=number, discarded=(*others, *detached), keys=keys)
    state = with_new_overlays(vm, state, below)
    for disk, made_of in zip(disks, state.files, strict=True):
        volume = None if disk.volume is None else transaction.find(Volume, disk.volume)
        if volume is not None:
            there = replace(volume, pool=disk.pool, node=confirmed.series.node, files=made_of.files)
            transaction.put(replace(there, key=state.key_of(disk.name), updated_at=transaction.now))
    return replace(
        vm,
        disks=state,
        disks_before=DisksBefore(disks=disks, state=state, cdroms=vm.spec.cdroms),
        # A copy holds all that the guest has seen, its image too.
        origins=tuple(replace(origin, copied=True) for origin in present_origins(vm)),
    )


def _record_start(
    transaction: Transaction, before: Vm, after: Vm, copy: StandbyCopy, by: Author
) -> list[str]:
    """Write the event of a start, and return what its user has to know."""
    start = after.status.standby_start
    assert start is not None, "it has just started"
    lost, new_node = (transaction.node(each.status.node or "") for each in (before, after))
    salvaged = after.status.salvaged[len(before.status.salvaged) :]
    volumes = [transaction.resource(Volume, each.volume).name for each in salvaged]
    missing = f"{missing_words(start.missing_from, start.missing_until)} is missing"
    effects = [missing, *disk_notes(before, lost, copy)]
    if any(before.disks.key_of(d.name) and not d.key for d in copy.disks):
        effects.append("the copy is from before the disks were encrypted: encrypt them again")
    transaction.event(
        "vm.started_from_standby",
        after.id,
        by,
        tenant=after.tenant,
        node=lost.id,
        node_name=lost.name,
        new_node=new_node.id,
        new_node_name=new_node.name,
        missing_from=start.missing_from.isoformat(),
        missing_until=start.missing_until.isoformat(),
        volumes=volumes,
        detail="; ".join(effects),
    )
    return [*effects, f"its old disks are kept as protected volumes: {', '.join(volumes)}"]
