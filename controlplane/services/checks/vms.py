"""Checks VMs: those that should run and do not, that crash, or that others have changed. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from controlplane.commands.restored import RECOVERED
from controlplane.commands.vm.crash_backoff import STABLE_AFTER, crashed_at
from controlplane.services.checks.pools import check_stall, pools_answer
from controlplane.services.issue import NAME, Issue
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.services.schemas.node_loss import node_loss
from shared.derived.disk_claims import incomplete_disks
from shared.derived.disk_merges import has_mergeable_files
from shared.derived.maintenance import start_ban
from shared.derived.states import IO_FAULTS, POOL_FULL, vm_phase
from shared.derived.vm_properties import (
    AS_RECORDED,
    CHANGES_LOST,
    CONNECTED,
    DATA_CONFIRMED,
    FILTERED,
    HELD_BACK,
    HELD_UP,
    LOCATED,
    NICS_ATTACHED,
    NICS_CHECKED,
    ON_ITS_NODE,
    OVERLAY_RULES_PENDING,
    PLACED,
    SETTINGS_KNOWN,
    TPM_RUNNING,
    TPM_SAVED,
    UEFI_SAVED,
    condition,
    is_deleted,
    is_displaced,
    is_job,
    is_watched,
    ports_of,
)
from shared.errors import TpmStateMissing
from shared.model import AttemptState, Node, ObservedPower, Power, Vm, VmPhase
from shared.parts.restores import UnrecordedVm

# A node downloads nothing between the permit and the guest's first instruction.
START_LIMIT = timedelta(minutes=2)
# A node connects a guest to overlay networks within seconds, also under a new leader.
CONNECT_LIMIT = timedelta(seconds=30)
# A node reads a guest's taps again within 30 s, so a single failure is no finding.
UNCHECKED_LIMIT = timedelta(minutes=1)
# Windows 10 and 11 Pro use no more sockets than this; Home uses one.
WINDOWS_SOCKETS_MAX = 2
_CODES = {
    TPM_RUNNING: FindingCode.TPM_EMULATOR_DEAD,
    TPM_SAVED: FindingCode.TPM_NOT_SAVED,
    CONNECTED: FindingCode.VM_NOT_CONNECTED,
    FILTERED: FindingCode.VM_NOT_FILTERED,
    PLACED: FindingCode.VM_UNPLACED,
    NICS_ATTACHED: FindingCode.VM_NOT_CONNECTED,
    NICS_CHECKED: FindingCode.VM_FAULT,
    LOCATED: FindingCode.VM_DATA_UNREACHABLE,
    RECOVERED: FindingCode.VM_UNPROVEN,
    SETTINGS_KNOWN: FindingCode.VM_CHANGED_BY_RESTORE,
    ON_ITS_NODE: FindingCode.VM_DISPLACED,
    AS_RECORDED: FindingCode.VM_CHANGED_OUTSIDE,
    DATA_CONFIRMED: FindingCode.VM_CHANGED_OUTSIDE,
    UEFI_SAVED: FindingCode.VM_UEFI_TOO_LARGE,
}
_DETAILS = {RECOVERED: "its node is not known yet after the cluster restore"}
_REMEDIES = {
    TPM_RUNNING: f"novacron vm shutdown {NAME}, then start it: its TPM keeps its keys",
    TPM_SAVED: "a damaged state is replaced by the last saved one at the VM's next start",
    CONNECTED: "it is connected automatically once the cause is fixed; see docs/networks.md",
    FILTERED: "the node retries by itself; see docs/bridge-firewall.md",
    PLACED: f"novacron vm explain {NAME} shows what each node lacks",
    LOCATED: f"novacron vm show {NAME}",
    NICS_ATTACHED: "repair its bridge, or migrate it; see docs/runbooks/vms-disconnected.md",
    NICS_CHECKED: "the node retries by itself; the log of its novacron-agent has the cause",
    RECOVERED: f"novacron vm show {NAME}; see docs/disaster-recovery.md",
    SETTINGS_KNOWN: "until then it cannot start or migrate; see docs/containers.md",
    ON_ITS_NODE: f"migrate it back, or novacron vm locate {NAME} NODE; see docs/adoption.md",
    AS_RECORDED: "see docs/adoption.md",
    DATA_CONFIRMED: "until then it cannot start or move; see docs/undelete.md",
    UEFI_SAVED: "delete unused UEFI variables in the guest; see docs/windows.md",
}


def check_vm(vm: Vm, node: Node | None, now: datetime, *, sees_nodes: bool) -> Iterator[Issue]:
    """Yield the problems of a VM on ``node``.

    With ``sees_nodes``, the caller gets a finding for an unreachable node instead of its VMs.
    """
    if vm.spec.hardware.windows and vm.spec.socket_count > WINDOWS_SOCKETS_MAX and not vm.deleting:
        yield _too_many_sockets(vm)
    if vm.status.unrecorded_nics is not None and not vm.deleting:
        yield _unrecorded_nics(vm, vm.status.unrecorded_nics)
    if vm.status.unproven is None and (why := incomplete_disks(vm)):
        yield _incomplete(vm, why)
    yield from check_stall(vm, node)
    if _is_well(vm, node) or is_deleted(vm) or vm.cloud is not None:
        return
    status = vm.status
    yield from _changed_outside(vm)
    if condition(vm, UEFI_SAVED) is not None:
        yield _of_condition(vm, UEFI_SAVED, FindingVerdict.WARNING)
    if condition(vm, SETTINGS_KNOWN) is not None and not vm.deleting:
        yield _of_condition(vm, SETTINGS_KNOWN, FindingVerdict.WARNING)
    if condition(vm, TPM_SAVED) is not None:
        yield _of_condition(vm, TPM_SAVED, FindingVerdict.WARNING)
    if condition(vm, TPM_RUNNING) is not None and not _is_stopped(vm):
        yield _of_condition(vm, TPM_RUNNING, FindingVerdict.FAILED)
    if condition(vm, FILTERED) is not None and not _is_stopped(vm):
        yield _of_condition(vm, FILTERED, FindingVerdict.FAILED)
    if condition(vm, NICS_ATTACHED) is not None and (is_watched(vm) or not _is_stopped(vm)):
        yield _of_condition(vm, NICS_ATTACHED, FindingVerdict.FAILED)
    if (unread := condition(vm, NICS_CHECKED)) and now - unread.since > UNCHECKED_LIMIT:
        yield _of_condition(vm, NICS_CHECKED, FindingVerdict.WARNING)
    if is_displaced(vm):
        yield _of_condition(vm, ON_ITS_NODE, FindingVerdict.FAILED)
    if paused := _paused_by_storage(vm, node):
        yield paused
    if vm.deleting or is_watched(vm) or is_displaced(vm):
        return
    if status.unproven is not None:
        yield _of_condition(vm, RECOVERED, FindingVerdict.FAILED)
    elif node and vm.spec.power is not Power.STOPPED and (ban := _ban(vm, node)):
        remedy = "wait for the update; an operator sees its progress in novacron node ls"
        yield _issue(vm, FindingCode.VM_AWAITS_UPDATE, ban, remedy, FindingVerdict.WARNING, None)
        return
    elif (found := _without_tpm_state(vm) or _not_running(vm, now)) is not None:
        yield found
    elif _stays_unconnected(vm, now):
        yield _of_condition(vm, CONNECTED, FindingVerdict.FAILED)
    elif status.fault and not paused and (not _is_stopped(vm) or has_mergeable_files(vm.disks)):
        detail = status.fault.detail or status.fault.title
        remedy = f"novacron vm show {NAME}"
        yield _issue(vm, FindingCode.VM_FAULT, detail, remedy, FindingVerdict.WARNING, None)
    elif (noted := condition(vm, RECOVERED)) is not None and not noted.status:
        remedy = f"see docs/disaster-recovery.md; novacron vm start {NAME} clears the note"
        yield _issue(
            vm,
            FindingCode.VM_CHANGED_BY_RESTORE,
            noted.message,
            remedy,
            FindingVerdict.WARNING,
            noted.since,
        )
    elif not sees_nodes and (loss := node_loss(vm, node)):
        since = None if node is None else node.unreachable_since
        remedy = "ask a cluster administrator"
        yield _issue(vm, FindingCode.VM_NODE_SILENT, loss, remedy, FindingVerdict.WARNING, since)


def is_as_wanted(vm: Vm, node: Node | None) -> bool:
    """Return whether a VM was seen in its wanted state; one that is starting has no finding."""
    if not pools_answer(vm, node):
        return False
    phase = vm_phase(vm)
    if phase is VmPhase.STOPPED or (vm.cloud is not None and phase is VmPhase.RUNNING):
        return True
    is_reported = node is None or node.unreachable_since is None
    wanted = VmPhase.PAUSED if vm.spec.power is Power.PAUSED else VmPhase.RUNNING
    return is_reported and phase is wanted and condition(vm, NICS_CHECKED) is None


def has_taps(vm: Vm) -> bool:
    """Return whether a VM has a guest that may have NICs on a node's bridges."""
    if vm.cloud is not None or vm_phase(vm) is VmPhase.STOPPED:
        return False
    ports = ports_of(vm.id, vm.spec, vm.ports)
    return vm.adoption is not None or any(port.ovn is None for port in ports)


def _is_well(vm: Vm, node: Node | None) -> bool:
    """Return in a microsecond that a VM is as wanted; nearly all are."""
    status, attempt = vm.status, vm.status.attempt
    if status.fault is not None or status.crashes or status.unproven is not None:
        return False
    if not all(each.status for each in status.conditions):
        return False
    if vm.spec.power is Power.STOPPED:
        return True
    return (
        attempt is not None
        and attempt.state is AttemptState.RUNNING
        and (node is None or node.unreachable_since is None)
    )


def _changed_outside(vm: Vm) -> Iterator[Issue]:
    """Yield a change that another tool has made, or that a restore has lost."""
    changed = condition(vm, AS_RECORDED)
    held = None if vm.deleting else condition(vm, DATA_CONFIRMED)
    if held is not None and held.reason == CHANGES_LOST:
        code, remedy = FindingCode.VM_CHANGED_BY_RESTORE, "until then it cannot start or move"
        yield _issue(vm, code, held.message, remedy, FindingVerdict.WARNING, held.since)
    elif held is not None:
        yield _of_condition(vm, DATA_CONFIRMED, FindingVerdict.WARNING)
    elif changed is not None and not changed.status:
        yield _of_condition(vm, AS_RECORDED, FindingVerdict.WARNING)


def _incomplete(vm: Vm, why: str) -> Issue:
    code, (detail, _, remedy) = FindingCode.VM_CHANGED_BY_RESTORE, why.partition(": ")
    return _issue(vm, code, detail, remedy, FindingVerdict.WARNING, None)


def _too_many_sockets(vm: Vm) -> Issue:
    return _issue(
        vm,
        FindingCode.VM_WINDOWS_SOCKETS,
        f"Windows 10 and 11 use at most {WINDOWS_SOCKETS_MAX} CPU sockets",
        f"shut the VM down, then run novacron vm set {NAME} --sockets 1",
        FindingVerdict.WARNING,
        None,
        own=f", and the VM has {vm.spec.socket_count}",
    )


def _unrecorded_nics(vm: Vm, nics: UnrecordedVm) -> Issue:
    return _issue(
        vm,
        FindingCode.VM_CHANGED_BY_RESTORE,
        "its next start removes a NIC that the restored cluster backup lacks",
        f"create its network if that is missing, stop the VM, and run novacron vm nic add {NAME}",
        FindingVerdict.WARNING,
        None,
        own=f": {', '.join(f'{port.mac} in network {port.network!r}' for port in nics.ports)}",
    )


def _paused_by_storage(vm: Vm, node: Node | None) -> Issue | None:
    fault = vm.status.fault if node is None or node.unreachable_since is None else None
    if fault is None or fault.code not in IO_FAULTS or vm_phase(vm) is not VmPhase.PAUSED:
        return None
    action = (
        "free some space, or move the disk" if fault.code == POOL_FULL else "repair its storage"
    )
    remedy = f"{action}, and the guest resumes by itself; see docs/storage.md"
    return _issue(vm, FindingCode.VM_IO_PAUSED, fault.detail, remedy, FindingVerdict.FAILED, None)


def _without_tpm_state(vm: Vm) -> Issue | None:
    fault = vm.status.fault
    if fault is None or fault.code != TpmStateMissing.code or vm.spec.power is Power.STOPPED:
        return None
    remedy = f"restore a backup, or stop the VM and run novacron vm reset-tpm {NAME}"
    code = FindingCode.TPM_STATE_MISSING
    return _issue(vm, code, fault.detail, remedy, FindingVerdict.FAILED, None)


def _is_stopped(vm: Vm) -> bool:
    attempt = vm.status.attempt
    return attempt is None or attempt.state is AttemptState.ENDED


def _ban(vm: Vm, node: Node) -> str:
    return start_ban(None, node, vm) if _is_stopped(vm) and not node.is_off else ""


def _stays_unconnected(vm: Vm, now: datetime) -> bool:
    noted, attempt = condition(vm, CONNECTED), vm.status.attempt
    runs = attempt is not None and attempt.state is AttemptState.RUNNING
    return runs and noted is not None and now - noted.since > CONNECT_LIMIT


def _not_running(vm: Vm, now: datetime) -> Issue | None:
    status, attempt = vm.status, vm.status.attempt
    stopped = _is_stopped(vm)
    if crash := _crash(vm, now):
        return crash
    if vm.spec.power is Power.STOPPED:
        return None
    if stopped and status.fault is not None:
        return _issue(
            vm,
            FindingCode.VM_NOT_STARTED,
            status.fault.detail or status.fault.title,
            f"novacron vm show {NAME}",
            FindingVerdict.FAILED,
            status.locked_since,
        )
    for kind in (LOCATED, PLACED):
        noted = condition(vm, kind)
        if noted is not None and not noted.status and (stopped or kind == LOCATED):
            return _of_condition(vm, kind, FindingVerdict.FAILED)
    if (
        attempt is not None
        and attempt.state is AttemptState.PERMITTED
        and now - attempt.permitted_at > START_LIMIT
    ):
        return _issue(
            vm,
            FindingCode.VM_START_HANGS,
            "its node was told to start it, and has not reported the guest yet",
            f"novacron vm logs {NAME}, and the log of novacron-agent on its node",
            FindingVerdict.FAILED,
            attempt.permitted_at,
        )
    return None


def _crash(vm: Vm, now: datetime) -> Issue | None:
    """Return the problem of a VM that is down after a crash, or crashes again and again."""
    status, attempt = vm.status, vm.status.attempt
    if not status.crashes:
        return None
    if attempt is not None and not _is_stopped(vm):
        is_stable = now - attempt.permitted_at >= STABLE_AFTER
        if is_stable or status.crashes == 1:
            return None
    stays_down = vm.spec.power is Power.STOPPED
    if stays_down and (
        vm.spec.ha.restart or status.power_seen not in (ObservedPower.CRASHED, ObservedPower.FAILED)
    ):
        return None
    times = f" {status.crashes} times in a row" if status.crashes > 1 else ""
    end = ", and automatic restart is disabled" if stays_down else ""
    why = "" if status.fault is None else f": {status.fault.detail or status.fault.title}"
    return _issue(
        vm,
        FindingCode.VM_CRASHED,
        f"has crashed{end}",
        f"novacron vm logs {NAME}" + (f", then novacron vm start {NAME}" if stays_down else ""),
        FindingVerdict.FAILED,
        crashed_at(status),
        own=f"{times}{why}",
    )


def _of_condition(vm: Vm, kind: str, verdict: FindingVerdict) -> Issue:
    noted = condition(vm, kind)
    code = _CODES[kind]
    if noted is not None and noted.reason == HELD_UP:
        code = FindingCode.VM_HELD_UP
    remedy = _REMEDIES[kind]
    if noted is not None and noted.reason == HELD_BACK:
        remedy = "add a node, or stop VMs; see docs/capacity.md"
    if noted is not None and noted.reason == OVERLAY_RULES_PENDING:
        remedy = "the rules apply once the cause is fixed; see docs/security-groups.md"
    if code is FindingCode.VM_UNPLACED and is_job(vm):
        verdict = FindingVerdict.WARNING  # Jobs are meant to queue.
    message = "" if noted is None else noted.message
    since = None if noted is None else noted.since
    return _issue(vm, code, message or _DETAILS.get(kind, ""), remedy, verdict, since)


def _issue(
    vm: Vm,
    code: FindingCode,
    detail: str,
    remedy: str,
    verdict: FindingVerdict,
    since: datetime | None,
    *,
    own: str = "",
) -> Issue:
    return Issue(
        code=code,
        kind="vm",
        id=vm.id,
        name=vm.name,
        detail=detail,
        own=own,
        remedy=remedy,
        verdict=verdict,
        since=since,
    )
