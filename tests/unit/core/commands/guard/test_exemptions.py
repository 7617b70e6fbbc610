"""Tests which changes of records an automatic command may make during a hold."""

import contextlib
from datetime import timedelta

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.guard.effects import EffectKind, effects_since
from controlplane.commands.guard.exemptions import EXEMPTIONS, Case, check_holds
from controlplane.commands.guard.holds import Hold, HoldCause
from controlplane.commands.node.lost_nodes import ClearLostNode
from controlplane.commands.preconditions import Conditional
from controlplane.commands.resources.kept_images import ForgetImage
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.attempts import PermitStart
from controlplane.commands.vm.reports import ObserveVms
from controlplane.commands.vm.vms import ActOnVm, DeleteVm
from controlplane.features.backups.commands.backup_targets import DropLostSeries
from controlplane.features.maintenance.commands.stages import StopGuests
from controlplane.features.standbys.commands.series import ForgetSeries, RetireSeries
from controlplane.features.undelete.commands.purging import Purge
from controlplane.features.vm_groups.commands.groups import NoteProblem
from shared.derived.states import VmAction
from shared.errors import AutomationOnHold, StateConflict
from shared.journals.backups import VerifyJournal
from shared.journals.fencing import PoolFenceJournal
from shared.journals.migration import Leftover
from shared.journals.standby_starts import StandbyJournal
from shared.model import Attempt, AttemptState, DiskSpec, Node, Operation, Power, Vm, VmStatus
from shared.parts.attachments import DiskState, VmSnapshot
from shared.parts.cloud_instance import CloudInstance
from shared.parts.containers import NextImage
from shared.parts.deletion import Deletion
from shared.parts.expiry import Expiry, Retention
from shared.parts.guest_requests import GuestRequest, RequestKind
from shared.parts.membership import Membership
from shared.parts.tpm import EncryptedFirmware
from shared.records.backups import Backup, BackupMode, BackupSeries, BackupTarget
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted, KeptImage, PurgeCause
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.identity import Tenant
from shared.records.images import Image
from shared.records.standbys import Standby, StandbyCopy, StandbySeries
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.vm_groups import VmGroup
from shared.records.vm_schedules import VmSchedule
from shared.records.volumes import Volume
from tests.worlds.core.world import BORN, LEADER, CoreWorld, no_check, spec
from tests.worlds.samples.library import LIBRARY
from tests.worlds.samples.maintenance import MARK
from tests.worlds.samples.records import SAMPLES

HOUR = timedelta(hours=1)
OLD, NEW = BORN - HOUR, BORN + HOUR
RESTORE = Hold(HoldCause.RESTORE, BORN)
CLOCK = Hold(HoldCause.CLOCK, BORN, until=NEW)
DATES = {"created_at": OLD, "updated_at": OLD}


def a_vm(**changes):
    attempt = Attempt(
        generation=1, node="node-1", boot_id="b", state=AttemptState.RUNNING, permitted_at=OLD
    )
    vm = Vm(
        id="vm-1",
        name="web",
        spec=spec(disks=(DiskSpec(name="root", size_gib=1),)),
        domain_name="vm-1",
        domain_uuid="uuid-1",
        status=VmStatus(node="node-1", attempt=attempt),
        **DATES,
    )
    return replace(vm, **changes)


def with_snapshot(**fields):
    snapshot = VmSnapshot(**{"id": "s", "name": "s", "created_at": OLD, "files": (), **fields})
    return a_vm(disks=DiskState(snapshots=(snapshot,)))


def backups(*times, target="target-1"):
    made = tuple(Backup(id=str(at), at=at, mode=BackupMode.FULL) for at in times)
    return BackupSeries(id="series-1", vm="vm-1", vm_name="web", target=target, backups=made)


def copies(*ids, **changes):
    made = tuple(StandbyCopy(id=name, at=OLD, disks=(), generation=1, change=0) for name in ids)
    fields = {"id": "copies-1", "vm": "vm-1", "standby": "standby-1", "node": "node-1", **changes}
    return StandbySeries(created_at=OLD, copies=made, **fields)


def operation(kind, target="vm-1", **fields):
    dates = {**DATES, "deadline_at": NEW}
    return Operation(id="op-1", kind=kind, target=target, by="loop", **{**dates, **fields})


def sample(kind):
    """Return some record or part of a kind that has many required fields."""
    found = [*SAMPLES, *LIBRARY]
    while not isinstance(candidate := found.pop(0), kind):
        if isinstance(candidate, Struct):
            found += (getattr(candidate, name) for name in candidate.__struct_fields__)
    return candidate


VM, GONE = a_vm(), a_vm(deleting=True)
OFF = a_vm(status=VmStatus(node="node-1"))
AT_CLOUD = a_vm(
    status=VmStatus(), cloud=CloudInstance(cloud="c", cloud_name="c", tag="t", type="small")
)
MEMBER = a_vm(member=replace(sample(Membership), group="group-1"))
VOLUME = Volume(id="volume-1", name="data", size_gib=1, **DATES)
SCHEDULE = VmSchedule(id="schedule-1", name="office", tenant="default", after=OLD, **DATES)
SHUTDOWN = GuestRequest(number=1, kind=RequestKind.SOFT_SHUTDOWN, generation=1)
TRIAL = operation(
    "backup.verify", "b", saga=VerifyJournal(target="t", vm="vm-0", backup="b", trial="vm-1")
)
GROUP_STEP = NoteProblem(group_id="group-1", problem="")
AROUND = (
    Cluster(id="cluster-1", cell="abc123", epoch=2, created_at=OLD),
    Node(id="node-1", name="n9", state_since=OLD, **DATES),
    Standby(id="standby-1", name="all", **DATES),
    BackupTarget(id="target-1", name="main", created_at=OLD, vault="v", url="/b"),
    replace(sample(VmGroup), id="group-1", epoch=2, deleting=False),
)


class Change(Struct):
    """Replaces one record, as a feature that knows nothing of holds would."""

    before: object
    after: object
    beside: tuple = ()
    saga: object = None
    command: object = None

    def decided(self):
        world = CoreWorld()
        for record in filter(None, (*AROUND, *self.beside, self.before)):
            world.state.put(record, 1)
        transaction = Transaction(world.state, world.ids, NEW)
        savepoint, transaction.saga = transaction.savepoint(), self.saga
        if self.after is None:
            transaction.delete(type(self.before), self.before.id)
        else:
            transaction.put(self.after)
        return self.command or self, transaction, savepoint

    def is_refused(self, hold):
        try:
            check_holds([hold], *self.decided())
        except AutomationOnHold:
            return True
        return False


def purge(cause):
    kept = Deleted(
        id="vm-1",
        tenant="default",
        name="web",
        deleted_at=OLD,
        deletion=Deletion(by="user", number=2),
        vm=OFF,
        number=2,
        epoch=2,
        retention=Retention(at=OLD, epoch=2),
    )
    return Change(kept, replace(kept, purge=cause))


def powered(vm, power):
    return replace(vm, spec=replace(vm.spec, power=power))


KEY = TenantKey(
    id="disk-key-1", tenant="default", created_at=BORN, updated_at=BORN, fingerprint="", secret=b"s"
)
REFUSED = {
    "stop": Change(VM, powered(VM, Power.STOPPED)),
    "pause": Change(VM, powered(VM, Power.PAUSED)),
    "power button": Change(VM, a_vm(request=SHUTDOWN, request_number=1)),
    "stop of an instance": Change(None, operation("vm.stop"), (AT_CLOUD,)),
    "power test": Change(None, operation("node.power_test", "node-1")),
    "reset for a lost pool": Change(
        operation("node.pool_fence", "node-1", saga=PoolFenceJournal(boot_id="b")),
        operation("node.pool_fence", "node-1", saga=PoolFenceJournal(boot_id="b", resets=1)),
    ),
    "expiry": Change(OFF, replace(OFF, expiry=Expiry(until=OLD, expired_at=NEW))),
    "deletion": Change(VM, GONE),
    "deletion of the record": Change(OFF, None),
    "disk": Change(VM, a_vm(spec=spec())),
    "revert": Change(VM, a_vm(disks=DiskState(change=1, rewound=1))),
    "volume": Change(VOLUME, replace(VOLUME, deleting=True)),
    "record of a volume": Change(VOLUME, None),
    "purge by age": purge(PurgeCause.AGE),
    "purge beyond the limit": purge(PurgeCause.LIMIT),
    "purge of an orphan": purge(PurgeCause.ORPHANED),
    "old scheduled snapshot": Change(with_snapshot(schedule="schedule-1"), VM),
    "old replaced disks": Change(with_snapshot(replaced=True), VM),
    "new snapshot of a person": Change(with_snapshot(created_at=NEW), VM),
    "old backup": Change(backups(OLD, NEW), backups(NEW)),
    "old backup with a new one": Change(backups(OLD, NEW), None),
    "copies": Change(copies("a"), copies(deleting=True)),
    "copies that a series still lists": Change(copies("a"), copies("a", deleting=True)),
    "oldest copy without a newer": Change(copies("a", "b"), copies("b")),
    "newest copy": Change(copies("a", "b"), copies("a")),
    "saved TPM": Change(SavedFirmware(id="s", vm="vm-1", firmware=EncryptedFirmware()), None),
    "TPM": Change(TpmState(id="vm-1"), None, (VM,)),
    "tenant's key": Change(KEY, replace(KEY, secret=b"", destroyed_at=BORN)),
    "new instance": Change(None, AT_CLOUD),
    "start of an instance": Change(None, operation("vm.start"), (AT_CLOUD,)),
    "VM that is older than the saga": Change(VM, GONE, saga=replace(TRIAL, created_at=NEW)),
    "new VM of somebody else": Change(VM, GONE, saga=operation("backup.verify", "b")),
    "member, not by its group": Change(MEMBER, replace(MEMBER, deleting=True)),
    "other VM, by a group": Change(VM, GONE, command=GROUP_STEP),
    "member of an unconfirmed group": Change(
        MEMBER,
        replace(MEMBER, deleting=True),
        (replace(AROUND[-1], epoch=1),),
        command=GROUP_STEP,
    ),
}
HARMLESS = {
    "start": Change(powered(VM, Power.STOPPED), VM),
    "guest that has ended": Change(VM, powered(OFF, Power.STOPPED)),
    "end of a deletion": Change(GONE, None),
    "TPM of a deleted VM": Change(TpmState(id="vm-1"), None),
    "new snapshot": Change(VM, with_snapshot()),
    "new backup": Change(backups(OLD), backups(OLD, NEW)),
    "new VM": Change(None, VM),
}
EXEMPT = {
    "fencing": Change(None, operation("node.fence", "node-1")),
    "old domain": Change(
        VM, a_vm(status=replace(VM.status, leftovers=(Leftover(node="node-2", generation=1),)))
    ),
    "start from a copy": Change(
        with_snapshot(),
        VM,
        saga=operation("vm.standby_start", saga=StandbyJournal(series="s", copy="c")),
    ),
    "next container image": Change(
        a_vm(next_image=NextImage(id="image-2", name="v2")),
        a_vm(disks=DiskState(change=1, rewound=1)),
        command=PermitStart(vm_id="vm-1", by=LEADER, check=no_check),
    ),
    "refused snapshot": Change(
        with_snapshot(), VM, command=ObserveVms(node_id="node-1", reports=(), by=LEADER)
    ),
    "snapshot of a clone": Change(with_snapshot(temporary=True), VM),
    "test VM of a backup": Change(VM, GONE, saga=TRIAL),
    "oldest copy for a newer": Change(copies("a", "b"), copies("b", "c")),
    "new scheduled snapshot": Change(with_snapshot(schedule="schedule-1", created_at=BORN), VM),
    "new replaced disks": Change(with_snapshot(replaced=True, created_at=NEW), VM),
    "new backup": Change(backups(OLD, BORN), backups(OLD)),
    "index of a removed target": Change(backups(OLD, target="gone"), None),
    "copies of a removed standby": Change(copies("a", standby="gone"), None),
    "copies on a removed node": Change(copies("a", node="gone"), None),
    "member of a deleted group": Change(
        MEMBER,
        replace(MEMBER, deleting=True),
        (replace(AROUND[-1], deleting=True),),
        command=GROUP_STEP,
    ),
    "shutdown for an update": Change(
        VM, a_vm(request=SHUTDOWN, request_number=1), command=StopGuests(node_id="n", seen=MARK)
    ),
    "purge for space": purge(PurgeCause.SPACE),
    "purge without files": purge(PurgeCause.EMPTY),
    "VM of a lost node": Change(VM, GONE, command=ClearLostNode(node_id="node-1", by=LEADER)),
}
ONLY_AFTER_A_RESTORE = {
    "member of a confirmed group": Change(
        MEMBER, replace(MEMBER, deleting=True), command=Conditional(command=GROUP_STEP)
    ),
    "run of a schedule": Change(SCHEDULE, replace(SCHEDULE, after=NEW)),
    "backup after the clock's date": Change(backups(NEW + HOUR), backups()),
}


@pytest.mark.parametrize("name", REFUSED)
def test_destructive_change_is_refused_during_either_hold(name):
    assert REFUSED[name].is_refused(RESTORE)
    assert REFUSED[name].is_refused(CLOCK)


@pytest.mark.parametrize(
    ("command", "kinds"),
    [
        (Purge(item_id="vm-1", by=LEADER, cause=PurgeCause.ORPHANED), {Tenant, Image, KeptImage}),
        (Purge(item_id="vm-1", by=LEADER), set()),
        (RetireSeries(vm_id="vm-1", seen=()), {Vm, Node, Standby}),
        (ForgetSeries(series_id="series-1"), {Node}),
        (ForgetImage(image_id="image-1"), {Deleted}),
        (DropLostSeries(), {BackupTarget}),
    ],
)
def test_unreadable_record_is_not_taken_for_a_deleted_one(command, kinds):
    waits_for = set()
    for kind in (Tenant, Image, KeptImage, Vm, Node, Standby, Deleted, BackupTarget):
        world = CoreWorld()
        world.state.has_unreadable = lambda asked, kind=kind: asked is kind
        with contextlib.suppress(StateConflict):
            try:
                world.apply(command)
            except AutomationOnHold:
                waits_for.add(kind)
    assert waits_for == kinds


@pytest.mark.parametrize("name", HARMLESS)
def test_harmless_change_has_no_effect(name):
    assert not list(effects_since(*HARMLESS[name].decided()[1:]))


@pytest.mark.parametrize("name", EXEMPT)
def test_exempt_change_has_an_effect_and_passes_either_hold(name):
    assert list(effects_since(*EXEMPT[name].decided()[1:]))
    assert not EXEMPT[name].is_refused(RESTORE)
    assert not EXEMPT[name].is_refused(CLOCK)


@pytest.mark.parametrize("name", ONLY_AFTER_A_RESTORE)
def test_change_that_needs_a_right_clock_passes_only_the_hold_of_a_restore(name):
    assert not ONLY_AFTER_A_RESTORE[name].is_refused(RESTORE)
    assert ONLY_AFTER_A_RESTORE[name].is_refused(CLOCK)


def test_tables_have_every_effect_and_every_exemption():
    kinds, used = set(), set()
    for change in (*REFUSED.values(), *EXEMPT.values(), *ONLY_AFTER_A_RESTORE.values()):
        command, transaction, savepoint = change.decided()
        for effect in effects_since(transaction, savepoint):
            case = Case(
                effect,
                RESTORE,
                getattr(command, "command", None) or command,
                transaction,
                savepoint,
            )
            kinds.add(effect.kind)
            used |= {exemption for exemption in EXEMPTIONS if exemption.applies(case)}
    assert (kinds, used) == (set(EffectKind), set(EXEMPTIONS))


@pytest.mark.parametrize("action", ["stop", "delete"])
def test_vm_that_waits_for_a_node_is_neither_stopped_nor_deleted(action):
    world = CoreWorld()
    vm_id, _ = world.create()
    stop = ActOnVm(vm_id=vm_id, action=VmAction.STOP, by=LEADER)
    command = stop if action == "stop" else DeleteVm(vm_id=vm_id, by=LEADER)
    transaction = Transaction(world.state, world.ids, NEW)
    savepoint = transaction.savepoint()
    command.decide(transaction)
    with pytest.raises(AutomationOnHold, match=f"must not {action} a .* restore-review"):
        check_holds([RESTORE], command, transaction, savepoint)
