"""Settles each VM of a restored backup from the nodes' reports.

A running guest wins: its record follows it. A stopped VM gets the power that the backup wants. A VM
that no node has is started only by its user. Nothing is removed from a node, and a VM that cannot
be decided on stays as it is. A record that a deletion or an undelete has overtaken is given up.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.found_chains import (
    copy_for_guest,
    with_copied_disks,
    without_live_discards,
)
from controlplane.commands.cluster.found_changes import with_copied_changes, within_maxima
from controlplane.commands.cluster.found_deletions import give_up_record, is_overtaken
from controlplane.commands.cluster.found_filters import keep_filters
from controlplane.commands.cluster.found_firmware import (
    retain_copied_tpm,
    with_copied_firmware,
    with_found_firmware,
)
from controlplane.commands.cluster.found_moves import with_found_move
from controlplane.commands.cluster.found_nics import keep_added_nics
from controlplane.commands.cluster.found_removals import without_removed_disks
from controlplane.commands.cluster.found_restores import (
    has_lost_restore,
    on_overlays,
    seen_on_overlays,
    with_resumed_restore,
    without_finished_restore,
)
from controlplane.commands.cluster.found_settings import with_copied_image, with_settings_of_guest
from controlplane.commands.cluster.found_snapshots import (
    is_newer,
    plain_overlays,
    with_copied_snapshots,
)
from controlplane.commands.cluster.found_volumes import take_used_volumes
from controlplane.commands.cluster.lost_changes import (
    with_hold_for_lost_changes,
    without_hold_for_lost_changes,
)
from controlplane.commands.cluster.record_copy import RecordCopy, continues_backup
from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import (
    IF_LOST,
    as_not_found,
    is_recovering,
    must_tell,
    settled_status,
    with_recovered_condition,
)
from controlplane.commands.start_order.queue import queued
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, has_level
from controlplane.commands.vm.found_disks import (
    backing_files,
    follow_guest,
    without_doubtful_snapshots,
    without_past_discards,
)
from controlplane.commands.vm.locate_vm import (
    Located,
    ReleasedDomain,
    ReportedDomain,
    Undecided,
    VmLocation,
    is_stopped,
    locate,
)
from controlplane.commands.vm.migrations import with_log_on
from controlplane.commands.vm.next_size import with_found_size
from controlplane.commands.vm.released_since import watch_released
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import (
    PLACED,
    attempt_generation,
    data_hold,
    has_migrated,
    is_arriving,
    is_displaced,
    is_watched,
    settings_hold,
)
from shared.errors import StateConflict
from shared.journals.migration import EndState
from shared.model import (
    Attempt,
    AttemptState,
    Condition,
    Node,
    ObservedPower,
    Power,
    Vm,
    VmStatus,
)
from shared.parts.restores import NUMBERS_PER_S, NodeRecovery, Unproven, UnrecordedVm

# An event names at most this many of a node's VMs without a record; the node's record has all.
UNRECORDED_NAMED_MAX = 20

_Settle = Callable[["SettleVm", Transaction, Vm, Located], None]


class StoredFiles(Struct, frozen=True, kw_only=True):
    """A stopped VM's files on its node, each with its backing file, or why they are unknown."""

    below: dict[str, str] = {}
    fault: str = ""


class SettleVm(Struct, frozen=True, kw_only=True):
    """Updates a VM's record from the nodes' reports, or records why they do not suffice yet.

    ``seen`` are its domains on all nodes in ``reported_by``, and ``released`` those that have left
    NovaCron since the backup. ``copy`` is their newest record copy, if that is needed. Without
    one, ``stored`` tells about the snapshots of a stopped VM. Raises StateConflict when a node has
    rebooted since, or while a migration of this epoch is open.
    """

    vm_id: str
    seen: tuple[ReportedDomain, ...]
    reported_by: frozenset[str]
    by: Author
    released: tuple[ReleasedDomain, ...] = ()
    copy: RecordCopy | None = None
    stored: StoredFiles = StoredFiles()

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is None or is_displaced(vm):
            return
        reports = [(each.node_id, each.node_name, each.boot_id) for each in self.seen]
        reports += [(each.node_id, each.node_name, each.boot_id) for each in self.released]
        for node_id, node_name, boot_id in reports:
            if transaction.node(node_id).boot_id != boot_id:
                raise StateConflict(f"{node_name!r} has rebooted since it reported {vm.name!r}")
        is_open = vm.deleting or vm.status.unproven is not None or _is_unused(transaction, vm)
        is_open |= is_arriving(vm)
        if is_open and is_overtaken(vm, self.seen, self.copy, is_released=bool(self.released)):
            give_up_record(transaction, vm, self.seen, self.copy, self.by)
        elif self.copy is not None and (vm.deleting or self.copy.deleted_at is not None):
            replace(self, copy=None).decide(transaction)
        elif vm.status.unproven is None:
            self._compare_late_report(transaction, self._with_transit(transaction, vm))
        else:
            self._settle(transaction, self._with_transit(transaction, vm))

    def _with_transit(self, transaction: Transaction, vm: Vm) -> Vm:
        sightings = [seen.sighting for seen in self.seen]
        is_marked = self.copy is not None and self.copy.vm.replicated_to is not None
        if not (vm.transit or is_marked or any(seen.departure or seen.mark for seen in sightings)):
            return vm
        from controlplane.commands.cluster.found_transit import with_found_transit

        return with_found_transit(transaction, vm, sightings, self.copy)

    def _settle(self, transaction: Transaction, vm: Vm) -> None:
        place = locate(self.seen, attempt_generation(vm))
        if isinstance(place, Located):
            self._amid_restore(transaction, vm, place, SettleVm._settle_at)
        else:
            self._settle_at(transaction, vm, place)

    def _amid_restore(
        self, transaction: Transaction, vm: Vm, place: Located, settle: _Settle
    ) -> None:
        """Call ``settle`` for a VM whose live restore may have begun or ended since the backup."""
        if self.copy is None:
            settle(self, transaction, vm, place)
            return
        seen = place.seen
        copy = copy_for_guest(transaction, self.copy, seen.node_name, seen.sighting.disks)
        if (ended := without_finished_restore(transaction, vm, copy)) is not vm:
            put_vm(transaction, vm := ended)
        if not has_lost_restore(transaction, vm, copy, seen):
            settle(replace(self, copy=copy), transaction, vm, place)
        elif not (place.at_rest or seen.sighting.disks):
            self._hold(transaction, vm, f"{seen.node_name} cannot read its disks from QEMU")
        else:
            put_vm(transaction, vm := on_overlays(vm))
            plain = replace(self, copy=replace(copy, vm=on_overlays(copy.vm), restore=None))
            settle(plain, transaction, vm, replace(place, seen=seen_on_overlays(seen, copy)))
            if (vm := transaction.vm(vm.id)).status.unproven is None:
                put_vm(transaction, with_resumed_restore(transaction, vm, copy, self.by))

    def _settle_late(self, transaction: Transaction, vm: Vm, place: Located) -> None:
        take = self._recover_stopped if place.at_rest else self._follow
        take(transaction, self._with_copy(transaction, vm, place), place)

    def _settle_at(self, transaction: Transaction, vm: Vm, place: VmLocation) -> None:
        vm = self._with_copy(transaction, vm, place if isinstance(place, Located) else None)
        runs = isinstance(place, Located) and not place.at_rest
        if vm.moved or (self.copy is not None and self.copy.vm.moved):
            vm = with_found_move(transaction, vm, self.copy, runs=runs)
            put_vm(transaction, vm)
        if self.released and not isinstance(place, Undecided):
            if runs and any(each.power in RUNNING_POWERS for each in self.released):
                self._hold(transaction, vm, f"it is running, and so is {_listed(self.released)}")
                return
            if not runs:
                watch_released(transaction, vm, self.released, self.by)
                return
        # A standby VM stays doubtful without its node, and a person can then replace it.
        is_known = isinstance(place, Located) or bool(vm.transit and vm.transit.is_standby)
        if isinstance(place, Undecided):
            self._hold(transaction, vm, place.why)
        elif missing := self._missing_report(transaction, vm, gone_too=not is_known):
            why = f"{missing.name} may have it, but has not reported its VMs yet"
            self._hold(transaction, vm, why + IF_LOST if missing.recovery.gone else why)
        elif not isinstance(place, Located):
            put_vm(transaction, as_not_found(transaction, vm, self.by))
        elif place.at_rest:
            self._recover_stopped(transaction, vm, place)
        else:
            self._follow(transaction, vm, place)

    def _with_copy(self, transaction: Transaction, vm: Vm, place: Located | None) -> Vm:
        """Return the VM with the changes since the backup that only its record copy shows."""
        if (copy := self.copy) is None:
            return vm
        retain_copied_tpm(transaction, vm, copy, (seen.sighting for seen in self.seen))
        runs = not all(map(is_stopped, self.seen))
        if runs or (place is not None and place.seen.node_name == copy.node):
            keep_added_nics(transaction, vm, copy, self.by, runs=runs)
        keep_filters(transaction, transaction.vm(vm.id), copy, self.by)
        vm = with_copied_changes(transaction.vm(vm.id), copy.vm, runs=runs)
        if copy.vm.spec.power is not Power.STOPPED:
            held = max(vm.status.held_generation, copy.vm.status.held_generation)
            vm = replace(vm, status=replace(vm.status, held_generation=held))
        return vm if place is None else with_copied_snapshots(vm, copy, place.seen.node_name)

    def _missing_report(self, transaction: Transaction, vm: Vm, *, gone_too: bool) -> Node | None:
        """Return a node that may have the VM and has not reported.

        An operator may have declared a node gone: it runs no guest, but the VM's disks may be
        there.
        """
        assert vm.status.unproven is not None, "only then it matters"
        for node_id in (vm.status.node, *vm.status.unproven.nodes):
            node = None if node_id is None else transaction.find(Node, node_id)
            if node is None or node.id in self.reported_by:
                continue
            if gone_too or not node.recovery.gone:
                return node
        return None

    def _hold(self, transaction: Transaction, vm: Vm, why: str) -> None:
        """Leave the VM alone, and record why."""
        known = vm.status.unproven or Unproven()
        active = [each.node_id for each in self.seen if not is_stopped(each)]
        own = () if vm.status.node is None else (vm.status.node,)
        nodes = tuple(dict.fromkeys((*own, *known.nodes, *active)))
        held = replace(known, nodes=nodes, why=why)
        if held == vm.status.unproven:
            return
        if why != known.why:
            transaction.event("vm.unproven", vm.id, self.by, tenant=vm.tenant, why=why)
        status = with_recovered_condition(
            transaction, replace(vm.status, unproven=held), "unproven", why
        )
        put_vm(transaction, replace(vm, status=status))

    def _recover_stopped(self, transaction: Transaction, vm: Vm, place: Located) -> None:
        """Give a stopped VM the power that the backup wants, unless its guest shut itself down."""
        if self.stored.fault:
            self._hold(transaction, vm, f"its snapshots cannot be checked: {self.stored.fault}")
            return
        if self.stored.below:
            vm = without_doubtful_snapshots(transaction, vm, self.stored.below)
        is_rewound = False
        if self.copy is not None:
            before = vm.disks.rewound
            vm = without_removed_disks(transaction, vm, self.copy)
            node = transaction.node(place.seen.node_id)
            vm = with_copied_disks(transaction, vm, self.copy, node)
            is_rewound = vm.disks.rewound > before
            imaged = with_copied_image(transaction, vm, self.copy, node.name, self.by)
            if imaged is not vm:  # Only now can a container's other disks follow.
                vm = with_copied_disks(transaction, imaged, self.copy, node)
            vm = with_hold_for_lost_changes(transaction, vm, self.copy, before)
        power, caveat = Power.STOPPED if settings_hold(vm) or data_hold(vm) else vm.spec.power, ""
        found = place.seen.sighting
        is_held = 0 < vm.status.held_generation == place.seen.generation
        if (found.power is ObservedPower.SHUT_OFF and not is_held) or found.is_undeleted:
            power = Power.STOPPED
        elif power is not Power.STOPPED and not place.sure:
            power = Power.STOPPED
            caveat = (
                f"{place.seen.node_name} had started to migrate the VM when its record was lost, "
                "and no connected node runs it: start it if you are sure that it is not running "
                "elsewhere"
            )
        self._take(transaction, vm, place, AttemptState.ENDED, power, caveat)
        if self.copy is not None and is_rewound:
            vm = with_copied_firmware(transaction, transaction.vm(vm.id), found, self.copy)
            put_vm(transaction, vm)

    def _follow(self, transaction: Transaction, vm: Vm, place: Located) -> None:
        """Make the record follow the running guest, and resume a paused one that should run.

        An earlier migration may have left it paused, an I/O error, or its user.
        """
        power = vm.spec.power
        if place.seen.sighting.power is not ObservedPower.PAUSED:
            power = Power.RUNNING
        elif power is Power.STOPPED:
            copy = self.copy
            is_later = copy is not None and continues_backup(transaction.cluster(), copy)
            should_run = copy is not None and is_later and copy.vm.spec.power is Power.RUNNING
            power = Power.RUNNING if should_run else Power.PAUSED
        chains = place.seen.sighting.disks
        is_vouched = self.copy is not None and is_newer(self.copy, vm, place.seen.node_name)
        if vm.disks.snapshots and not (chains or is_vouched):
            why = f"its snapshots cannot be checked: {place.seen.node_name} cannot read its disks"
            self._hold(transaction, vm, f"{why} from QEMU")
            return
        if self.copy is not None:
            node = transaction.node(place.seen.node_id)
            vm = with_copied_disks(transaction, vm, self.copy, node, chains) if chains else vm
            take_used_volumes(transaction, vm, self.copy, node, chains)
        if self.copy is not None and is_newer(self.copy, vm, place.seen.node_name):
            found = follow_guest(transaction, vm, chains, plain_overlays(self.copy))
        else:
            found = without_doubtful_snapshots(transaction, vm, backing_files(chains))
            found = follow_guest(transaction, found, chains)
        if self.copy is not None:
            found = without_removed_disks(transaction, found, self.copy, chains)
        if place.seen.generation != attempt_generation(vm):  # Only a start changes the image.
            found = with_settings_of_guest(transaction, vm, found, self.copy, self.by)
        vm = within_maxima(with_found_size(found, place.seen.sighting.size))
        vm = without_hold_for_lost_changes(vm)
        self._take(transaction, vm, place, AttemptState.RUNNING, power)

    def _take(
        self,
        transaction: Transaction,
        vm: Vm,
        place: Located,
        state: AttemptState,
        power: Power,
        caveat: str = "",
    ) -> None:
        power = Power.STOPPED if has_migrated(vm) or vm.moved else power
        vm = without_past_discards(vm, place.seen.generation)
        vm = without_live_discards(transaction, vm, self.copy)
        vm = with_found_firmware(transaction, vm, place.seen.sighting, self.copy)
        seen, before = place.seen, vm.status
        attempt = Attempt(
            generation=seen.generation,
            node=seen.node_id,
            boot_id=seen.boot_id,
            state=state,
            permitted_at=transaction.now,
            # Holds a stopped VM on its node until the agent has read its UEFI variables.
            ended_at=transaction.now if state is AttemptState.ENDED else None,
            # The backup does not know whether the guest has migrated since.
            arrived=state is AttemptState.RUNNING and has_level(transaction, TOPOLOGY_LEVEL),
        )
        status = settled_status(
            vm,
            replace(
                before,
                node=seen.node_id,
                generation=max(before.generation, seen.generation),
                attempt=attempt,
                power_seen=seen.sighting.power,
                has_run=True,
            ),
        )
        claim = status.backup
        if claim and claim.restores and seen.generation > attempt_generation(vm):
            # It has started since the backup, so that restore has ended.
            status = replace(status, backup=None)
        if before.node is not None and before.node != seen.node_id:
            status = with_log_on(status, before.node, seen.node_id)
        status = without_condition(status, PLACED)
        if state is AttemptState.RUNNING:
            # A stopped VM's capacity may have been reallocated since the backup.
            status = with_condition(
                status, Condition(type=PLACED, status=True, since=transaction.now)
            )
        if caveat:
            status = with_recovered_condition(transaction, status, "moved_away", caveat)
        others = [str(each) for each in place.others]
        known = before.node == seen.node_id and attempt_generation(vm) == seen.generation
        if not known or power is not vm.spec.power or others:
            transaction.event(
                "vm.adopted",
                vm.id,
                self.by,
                tenant=vm.tenant,
                node=seen.node_id,
                node_name=seen.node_name,
                generation=seen.generation,
                power=seen.sighting.power.value,
                recorded_node=before.node,
                left_alone_on=others,
            )
        if state is AttemptState.ENDED:
            status = queued(transaction, replace(vm, status=status)).status
        self._put(transaction, vm, status, power)

    def _put(self, transaction: Transaction, vm: Vm, status: VmStatus, power: Power) -> None:
        put_vm(transaction, replace(vm, status=status, spec=replace(vm.spec, power=power)))

    def _compare_late_report(self, transaction: Transaction, vm: Vm) -> None:
        """Compare a node's late report with a VM that was settled without it."""
        elsewhere = tuple(each for each in self.seen if each.node_id != vm.status.node)
        active = [each for each in elsewhere if not is_stopped(each)]
        if not active:
            later = [seen for seen in elsewhere if seen.generation > attempt_generation(vm)]
            ran = [seen for seen in later if seen.sighting.end is EndState.DOWN]
            if _is_unused(transaction, vm) and isinstance(place := locate(ran, 0), Located):
                self._amid_restore(transaction, vm, place, SettleVm._settle_late)
                return
            self._compare_released(transaction, vm)
            return
        if vm.status.migration is not None:
            raise StateConflict(f"{vm.name!r} is being migrated: {active[0]} is checked later")
        attempt = vm.status.attempt
        if attempt is not None and attempt.state is not AttemptState.ENDED:
            runs = transaction.node(attempt.node).name
            self._hold(
                transaction,
                vm,
                f"it is recorded as running on {runs}, but it is also on {active[0]}",
            )
            return
        place = locate(active, attempt_generation(vm))
        if isinstance(place, Located):
            self._amid_restore(transaction, vm, place, SettleVm._settle_late)
        else:
            self._hold(transaction, vm, place.why if isinstance(place, Undecided) else "")

    def _compare_released(self, transaction: Transaction, vm: Vm) -> None:
        """Compare a late node's released domain with a VM that was settled without it."""
        away = tuple(each for each in self.released if each.node_id != vm.status.node)
        if not away or is_watched(vm):
            return
        attempt = vm.status.attempt
        if attempt is None or attempt.state is AttemptState.ENDED:
            watch_released(transaction, vm, away, self.by)
        elif any(each.power in RUNNING_POWERS for each in away):
            runs = transaction.node(attempt.node).name
            self._hold(transaction, vm, f"it is running on {runs}, and so is {_listed(away)}")


class RecordNodeReport(Struct, frozen=True, kw_only=True):
    """Records that a node has reported all its domains, and which of them have no record."""

    node_id: str
    unrecorded: tuple[UnrecordedVm, ...]
    by: Author
    has_deleted: bool = False

    def decide(self, transaction: Transaction) -> None:
        cluster, node = transaction.cluster(), transaction.node(self.node_id)
        assert cluster is not None, "a node belongs to a cluster"
        # Some may have been recovered since the node answered.
        vms = tuple(vm for vm in self.unrecorded if transaction.find(Vm, vm.id) is None)
        new = [vm.id for vm in vms if vm.id not in node.recovery.unrecorded]
        if new:
            transaction.event(
                "node.unrecorded_vms",
                node.id,
                self.by,
                name=node.name,
                vms=new[:UNRECORDED_NAMED_MAX],
                count=len(new),
            )
        recovery = NodeRecovery(
            told=cluster.epoch,
            unrecorded=tuple(vm.id for vm in vms),
            vms=vms,
            has_deleted=self.has_deleted,
        )
        if recovery != node.recovery:
            transaction.put(replace(node, recovery=recovery, updated_at=transaction.now))


class EndRecovery(Struct, frozen=True, kw_only=True):
    """Ends the recovery, so that VMs start and move again. Raises StateConflict if a report is
    missing.
    """

    by: Author

    def decide(self, transaction: Transaction) -> None:
        cluster = transaction.cluster()
        if cluster is None or cluster.restored is None or not is_recovering(cluster):
            return
        for node in transaction.nodes():
            if must_tell(cluster, node) and not node.recovery.gone:
                raise StateConflict(f"{node.name!r} has not reported its VMs")
        transaction.put(replace(cluster, restored=replace(cluster.restored, recovering=False)))
        transaction.event("cluster.recovered", cluster.id, self.by, epoch=cluster.epoch)


class DeclareGone(Struct, frozen=True, kw_only=True, tag="declare_gone"):
    """Does the same as ``ConfirmOff``, under the name that it had before 0.5."""

    node_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        return ConfirmOff(node_id=self.node_id, by=self.by).decide(transaction)


def _is_unused(transaction: Transaction, vm: Vm) -> bool:
    """Return whether a VM was neither started nor changed on its disks since the restore."""
    cluster = transaction.cluster()
    floor = 0 if cluster is None else cluster.epoch * NUMBERS_PER_S
    is_idle = not (vm.deleting or vm.status.leftovers or transaction.operations_on(vm.id))
    is_off = vm.spec.power is Power.STOPPED and not is_watched(vm)
    return is_idle and is_off and max(vm.status.generation, vm.disks.change) <= floor


def _listed(released: tuple[ReleasedDomain, ...]) -> str:
    return f"its released domain on {' and '.join(each.node_name for each in released)}"
