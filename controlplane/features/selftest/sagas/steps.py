"""Makes the checks of a self-test, with the commands that users' requests also execute.

A check starts its operation and waits for it. Then the guest writes one more block and reports the
checksums of its memory and disk (``shared/firmware/selftest_guest.py``); only the right ones pass
the check.
"""

from __future__ import annotations

from controlplane.commands.sagas import Effect
from controlplane.commands.selftest_journal import CurrentCheck, describe, journal_of
from controlplane.commands.transaction import Command
from controlplane.commands.vm.disk_moves import MoveDisk
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.snapshots import DeleteSnapshot, TakeSnapshot
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.backups.commands.backup_index import Source
from controlplane.features.backups.commands.backups import RequestBackup
from controlplane.features.backups.commands.restores import Course, RestoreAsVm
from controlplane.features.backups.sagas.backup import BACKING_UP
from controlplane.features.backups.sagas.restore import RESTORING
from controlplane.features.selftest.commands import author_of, name_prefix, start_check
from controlplane.sagas.context import StepContext, Waits, Writes
from controlplane.sagas.migrate import MIGRATION
from controlplane.sagas.move_disk import MOVING_DISK
from controlplane.sagas.preflight import check_path
from shared.derived.problems import problem_of
from shared.derived.vm_properties import files_of
from shared.errors import NovacronError
from shared.firmware import selftest_guest
from shared.journals.selftests import TEST_DISK, CheckKind, CheckState, SelftestCase
from shared.messages.queries import MigrationNetworkDown, PathTest, Query, QueryKind
from shared.model import AttemptState, DiskSpec, Node, NodeState, Operation, Vm, VmSpec
from shared.parts.spec_parts import DiskSource, HaSpec, MigrationSpec, PlacementSpec
from shared.parts.taints import TAINTS_MAX, Toleration
from shared.records.backups import BackupTarget, series_id

MEMORY_MIB = 32
DISK_GIB = 1
SNAPSHOT = "selftest"
# The codes of failures that the self-test finds itself; all others are those of operations.
TIMED_OUT = "timed_out"
NODE_UNUSABLE, POOL_UNUSABLE = "node_unusable", "pool_unusable"
DISK_ERROR, DISK_CHECKSUM, MEMORY_CHECKSUM = "disk_error", "disk_checksum", "memory_checksum"
VM_CHANGED = "vm_changed"

# After these, the state of the VM is unknown or wrong, so further checks would prove nothing.
_FATAL_CODES = frozenset({TIMED_OUT, DISK_ERROR, DISK_CHECKSUM, MEMORY_CHECKSUM, VM_CHANGED})
# The check that has to pass before another one; each needs START and CONSOLE as well.
_REQUIRES = {
    CheckKind.MERGE: CheckKind.SNAPSHOT,
    CheckKind.MOVE_BACK: CheckKind.MOVE_DISK,
    CheckKind.RESTORE: CheckKind.BACKUP,
}
# The block that the guest writes after each check.
_BLOCKS = {
    CheckKind.CONSOLE: 0,
    CheckKind.SNAPSHOT: 1,
    CheckKind.MERGE: 2,
    CheckKind.BACKUP: 3,
    CheckKind.MOVE_DISK: 4,
    CheckKind.MOVE_BACK: 5,
    CheckKind.MIGRATE: 6,
    CheckKind.RESTORE: 7,
}
# A merged disk of a running guest: the file that was merged into, and the one that it writes to.
_MERGED_FILES = 2
_LOG_BYTES = 4096


class CheckFailed(Exception):
    """A check has found a fault; the text says which."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class CheckSkipped(Exception):
    """A check cannot be made; the text says why."""


async def advance_check(context: StepContext, current: CurrentCheck) -> Waits | Writes | None:
    """Return the next step of a check; None if it has passed. Raises CheckFailed, CheckSkipped."""
    case, check = current.case, current.check
    if not check.operation and check.kind is not CheckKind.START:
        _check_requirements(case, check.kind)
    if not check.operation and check.kind is not CheckKind.CONSOLE:
        unchecked = ""
        if check.kind is CheckKind.MIGRATE:
            unchecked = await _check_migration_network(context, case.node, check.destination)
        return _start(context, current, unchecked)
    child = context.state.find(Operation, check.operation)
    vm = context.state.find(Vm, case.restored_vm if check.kind is CheckKind.RESTORE else case.vm)
    if child is not None:
        return Waits(f"{child.kind} is in the step {child.phase}{_fault_of(vm)}")
    # A failed operation has ended its check already.
    node = check.destination if check.kind is CheckKind.MIGRATE else case.node
    vm = _require_on(context, vm, node)
    if check.kind is CheckKind.START:
        return await _await_boot(context, vm)
    if check.kind is CheckKind.MERGE:
        count = len(files_of(vm.id, vm.spec, vm.disks)[0].files)
        if count > _MERGED_FILES:
            return Waits(f"the disk still consists of {count} files{_fault_of(vm)}")
    return await _compare_checksums(context, current, vm)


def refusal_of(context: StepContext, effect: Effect) -> str:
    """Return why an effect would be refused, without writing anything; empty if it would not."""
    try:
        context.rehearse(effect)
    except NovacronError as error:
        return describe(problem_of(error))
    return ""


# The start of a check.


def _check_requirements(case: SelftestCase, kind: CheckKind) -> None:
    """Raise CheckSkipped unless the earlier checks have left the VM as this one needs it."""
    earlier = {check.kind: check for check in case.checks if check.state is not CheckState.PENDING}
    required = [CheckKind.START, CheckKind.CONSOLE, _REQUIRES.get(kind)]
    if kind is not CheckKind.RESTORE:  # That check has a VM of its own.
        required += [check.kind for check in earlier.values() if check.code in _FATAL_CODES]
    if kind is CheckKind.MIGRATE and earlier[CheckKind.MOVE_DISK].state is CheckState.PASSED:
        required.append(CheckKind.MOVE_BACK)
    for check in (earlier[needed] for needed in required if needed in earlier):
        if check.state is CheckState.SKIPPED:
            raise CheckSkipped(check.detail)
        if check.state is not CheckState.PASSED:
            raise CheckSkipped(f"the check {check.kind.value} failed")


async def _check_migration_network(context: StepContext, *names: str) -> str:
    """Check both directions at their full MTU, which the small test guest may never use.

    Returns the check's detail if that could not be done.
    """
    why = ""
    one, other = (_node(context, name) for name in names)
    ask, query_id = context.nodes.ask, context.operation.id
    for source, destination in ((one, other), (other, one)):
        found = await check_path(ask, query_id, context.state, source, destination, PathTest.MTU)
        subject = f"the migration network from {source.name} to {destination.name}"
        if found.fault:
            raise CheckFailed(MigrationNetworkDown.code, f"{subject}: {found.fault}")
        why = why or found.unchecked
    return why and f"the migration network's MTU could not be checked: {why}"


def _start(context: StepContext, current: CurrentCheck, detail: str) -> Waits | Writes:
    case, kind = current.case, current.check.kind
    creates_vm = kind in (CheckKind.START, CheckKind.RESTORE)
    if creates_vm:
        node = _usable_node(context, case)
        if not context.nodes.trusts(node.id):
            return Waits(f"node {node.name} has not connected to the leader")
    else:
        vm = _require_on(context, context.state.find(Vm, case.vm), case.node)
        if kind in (CheckKind.MOVE_DISK, CheckKind.MOVE_BACK):
            _check_space(context, vm, current.check.destination)
    effect = start_check(current, _command(context, current), context.parts.capacity.check, detail)
    refusal = refusal_of(context, effect)
    if refusal and creates_vm:
        raise CheckSkipped(refusal)  # A lack of capacity, or a rule, is no fault of the node.
    # Other work on the VM ends by itself, such as the backup of a plan.
    return Waits(refusal) if refusal else Writes(effect)


def _usable_node(context: StepContext, case: SelftestCase) -> Node:
    """Return the node of a case. Raises CheckFailed if it reports a fault or is unreachable."""
    node = _node(context, case.node)
    if node.state is not NodeState.READY or node.inventory is None:
        raise CheckFailed(NODE_UNUSABLE, "the node's agent is not connected")
    if node.faults:
        raise CheckFailed(NODE_UNUSABLE, "; ".join(fault.why for fault in node.faults))
    if fault := node.inventory.pool_faults.get(case.pool):
        raise CheckFailed(POOL_UNUSABLE, fault)
    return node


def _check_space(context: StepContext, vm: Vm, pool: str) -> None:
    snapshot = context.parts.capacity.current()
    node = snapshot.nodes.get(vm.status.node or "")
    if node is not None and pool in node.pools and snapshot.free_gib(node, pool) < DISK_GIB:
        raise CheckSkipped(f"pool {pool} has less than {DISK_GIB} GiB that is not allocated")


def _command(context: StepContext, current: CurrentCheck) -> Command[str]:
    case, check, by = current.case, current.check, author_of(context.operation)
    match check.kind:
        case CheckKind.START:
            return _create_vm(
                context, current, DiskSource(image=journal_of(context.operation).image)
            )
        case CheckKind.SNAPSHOT:
            return TakeSnapshot(vm_id=case.vm, name=SNAPSHOT, quiesced=False, by=by)
        case CheckKind.MERGE:
            return DeleteSnapshot(vm_id=case.vm, snapshot_id=SNAPSHOT, by=by)
        case CheckKind.BACKUP:
            return RequestBackup(
                vm_id=case.vm,
                target_id=_target_id(context, check.destination),
                steps=BACKING_UP.names,
                no_return=BACKING_UP.no_return,
                by=by,
            )
        case CheckKind.MOVE_DISK | CheckKind.MOVE_BACK:
            return MoveDisk(
                vm_id=case.vm,
                disk=TEST_DISK,
                pool=check.destination,
                steps=MOVING_DISK.names,
                no_return=MOVING_DISK.no_return,
                by=by,
            )
        case CheckKind.MIGRATE:
            return RequestMigration(
                vm_id=case.vm,
                destination=_node(context, check.destination).id,
                steps=MIGRATION.names,
                no_return=MIGRATION.no_return,
                by=by,
            )
        case CheckKind.RESTORE:
            series = series_id(case.vm, _target_id(context, check.destination))
            return RestoreAsVm(
                source=Source(series=series, backup=case.backup),
                vm=_create_vm(context, current, None),
                course=Course(steps=RESTORING.names, no_return=RESTORING.no_return),
            )
    raise CheckSkipped("this release does not know the check")


def _create_vm(context: StepContext, current: CurrentCheck, source: DiskSource | None) -> CreateVm:
    """Return the command for a VM without a network, which neither HA nor the balancer moves."""
    run, case = context.operation, current.case
    journal = journal_of(run)
    names = [case.node, *(c.destination for c in case.checks if c.kind is CheckKind.MIGRATE)]
    nodes = (context.state.named(Node, name) for name in names)
    taints = dict.fromkeys(taint.key for node in nodes if node is not None for taint in node.taints)
    tolerations = tuple(Toleration(key=key) for key in taints)[:TAINTS_MAX]
    spec = VmSpec(
        vcpus=1,
        sockets=1,
        memory_mib=MEMORY_MIB,
        disks=(DiskSpec(name=TEST_DISK, size_gib=DISK_GIB, pool=case.pool, source=source),),
        placement=PlacementSpec(tolerations=tolerations),
        ha=HaSpec(restart=False),
        migration=MigrationSpec(rebalance=False),
        display=False,
        hot_plug_ports=0,
    )
    suffix = "" if source else "-restored"
    return CreateVm(
        name=f"{name_prefix(journal.image)}-{current.case_index + 1}{suffix}",
        tenant=journal.tenant,
        description=f"Test VM of the self-test {run.id}, which deletes it",
        labels={},
        spec=spec,
        by=author_of(run),
    )


def _node(context: StepContext, name: str) -> Node:
    node = context.state.named(Node, name)
    if node is None:
        raise CheckSkipped(f"node {name} was removed")
    return node


def _target_id(context: StepContext, name: str) -> str:
    target = context.state.named(BackupTarget, name)
    if target is None:
        raise CheckSkipped(f"backup target {name} was deleted")
    return target.id


# The result of a check.


def _require_on(context: StepContext, vm: Vm | None, node_name: str) -> Vm:
    """Return a test VM. Raises CheckFailed if it is not on the node that the check is about."""
    if vm is None or vm.deleting:
        raise CheckFailed(VM_CHANGED, "the test VM was deleted")
    if vm.status.node != _node(context, node_name).id:
        raise CheckFailed(VM_CHANGED, f"the test VM was moved away from node {node_name}")
    attempt = vm.status.attempt
    if attempt is not None and attempt.state is AttemptState.ENDED:
        raise CheckFailed(VM_CHANGED, f"the test VM has stopped{_fault_of(vm)}")
    return vm


async def _await_boot(context: StepContext, vm: Vm) -> Waits | None:
    query = Query(
        id=f"{context.operation.id}-log",
        kind=QueryKind.CONSOLE_LOG,
        vm_id=vm.id,
        domain_name=vm.domain_name,
        offset=-_LOG_BYTES,
        limit_bytes=_LOG_BYTES,
    )
    try:
        log = await context.nodes.ask(vm.status.node or "", query)
    except NovacronError as error:
        return Waits(f"the console log cannot be read: {error}")
    if selftest_guest.READY in log:
        return None
    return Waits(f"QEMU runs, but the guest has not booted{_fault_of(vm)}")


async def _compare_checksums(context: StepContext, current: CurrentCheck, vm: Vm) -> Waits | None:
    block = _BLOCKS[current.check.kind]
    try:
        answer = await context.parts.serial(vm, b"%d" % block, selftest_guest.answer_pattern(block))
    except NovacronError as error:
        return Waits(f"the serial console cannot be opened: {error}")
    if answer is None:
        power = vm.status.power_seen.value
        return Waits(f"the guest is {power} and does not respond on its console{_fault_of(vm)}")
    if answer[1] is None:
        raise CheckFailed(DISK_ERROR, "the guest got an I/O error from its disk")
    passed = (check.kind for check in current.case.checks if check.state is CheckState.PASSED)
    in_memory = on_disk = {block, *(_BLOCKS[kind] for kind in passed if kind in _BLOCKS)}
    if current.check.kind is CheckKind.RESTORE:
        in_memory = {block}
        on_disk = {block, *(old for old in on_disk if old < _BLOCKS[CheckKind.BACKUP])}
    for code, place, found, blocks in (
        (MEMORY_CHECKSUM, "memory", answer[1], in_memory),
        (DISK_CHECKSUM, "disk", answer[2], on_disk),
    ):
        expected = selftest_guest.checksum(blocks)
        if found.decode() != expected:
            detail = f"the guest's {place} has the checksum {found.decode()}, not {expected}"
            raise CheckFailed(code, detail)
    return None


def _fault_of(vm: Vm | None) -> str:
    return "" if vm is None or vm.status.fault is None else f" ({vm.status.fault.detail})"
