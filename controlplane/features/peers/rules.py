"""Says whether a VM can leave its cluster, and whether a copy has all of it. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import tenant_key
from controlplane.commands.restored import must_tell
from controlplane.commands.stop_proof import LATE_START_MAX
from controlplane.commands.tpm import tpm_of
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.backup_claims import backup_blocker, reason_to_wait
from controlplane.state.cluster_state import ClusterState
from shared.derived.live_changes import has_open_attempt, without_leaving_nics
from shared.derived.unpinned_vms import is_proven_stopped, is_stopped
from shared.derived.vm_properties import (
    UEFI_SAVED,
    condition,
    is_job,
    may_have_run,
    may_run_elsewhere,
    ports_of,
    start_hold,
)
from shared.errors import FieldError, StateConflict
from shared.journals.peers import LEAVING_STAGES, TransitStage
from shared.model import AttemptState, Node, Power, Vm
from shared.parts.cpu_models import PASSTHROUGH, QEMU64
from shared.records.network.security_groups import SecurityGroup
from shared.records.peering.peers import Capture, Decision, Departure, Replication
from shared.runtime.codec import pack

Records = Transaction | ClusterState

OVERTAKEN = "another copy has begun"
# No call is so late that more copies have begun since.
NAMED_MAX = 32


def lasting_obstacles(records: Records, vm: Vm) -> list[str]:
    """Return why no other cluster can have a VM, whatever state it is in."""
    node = records.find(Node, vm.status.node or "")
    is_direct = node is None or (node.inventory is not None and node.inventory.copies_directly)
    reasons = (
        (vm.adoption, "it was adopted, and its definition exists only on its node"),
        (vm.spec.container, "it is a container: create it there from the same image"),
        (vm.member, "it is a member of a VM group: create the group there"),
        (vm.cloud, "it is at a cloud"),
        (vm.disks.keys, "it is encrypted, and its key stays here: restore a backup of it there"),
        (vm.spec.devices, "it has a passthrough device: restore a backup of it there"),
        (vm.temporary, "an operation has created it, and will delete it"),
        (is_job(vm), "it is a job, which expires when its guest shuts down"),
        (not is_direct, "its node cannot copy directly: enable novacron-files.socket there"),
        (condition(vm, UEFI_SAVED), "its UEFI variables are too large to be copied"),
    )
    return [why for applies, why in reasons if applies]


def check_no_key(transaction: Transaction, tenant: str) -> None:
    """Raise StateConflict if a tenant's new disks must be encrypted: a peer sends its files."""
    if tenant_key(transaction, tenant) is not None:
        raise StateConflict(
            "the tenant has a key here, but a peer's copy would be in clear: restore a backup of "
            "the VM here instead, which encrypts it"
        )


def why_marked(vm: Vm, mark: str = "") -> str:
    """Return why a replicated VM cannot leave for whoever does not know its ``mark``."""
    if vm.replicated_to is None or vm.replicated_to.operation == mark:
        return ""
    peer = vm.replicated_to.peer
    return (
        f"it is in a recovery plan of {peer}: take it out, or run novacron recovery migrate there"
    )


def obstacles(records: Records, vm: Vm) -> Iterator[FieldError]:
    """Yield all that keeps a VM in its cluster."""
    is_leaving = vm.transit is not None and vm.transit.stage in LEAVING_STAGES
    may_stop = vm.transit is not None and vm.transit.stage is TransitStage.RESUMING
    reasons = (
        (vm.spec.power is Power.PAUSED, "it is paused, and cannot shut down: resume or stop it"),
        (vm.status.resume, "it is to resume from a snapshot's memory: start it first"),
        (vm.disks.lazy, "its disks are still being copied from its backup"),
        (is_leaving, "it is already migrating to another cluster"),
        (may_stop, "it may still obey its last migration's shutdown: stop it, or wait 10 minutes"),
    )
    found = [*lasting_obstacles(records, vm), *(why for applies, why in reasons if applies)]
    if vm.cloud is None and (why := start_hold(vm) or backup_blocker(vm)):
        is_empty = not (vm.spec.disks and may_have_run(vm)) and why == backup_blocker(vm)
        found.append(f"{why}: create it in the other cluster instead" if is_empty else why)
    yield from (FieldError("/vm", "not_allowed", why) for why in found)


def machine_of(vm: Vm) -> str:
    """Return a digest of all that the destination has reserved, or the guest would notice."""
    vm = without_leaving_nics(vm)
    disks = tuple(replace(disk, pool="default", source=None) for disk in vm.spec.disks)
    spec = replace(vm.spec, power=Power.STOPPED, disks=disks)
    nics = [(port.mac, port.address) for port in ports_of(vm.id, vm.spec, vm.ports)]
    return hashlib.sha256(pack((spec, nics, vm.seed, vm.domain_uuid))).hexdigest()


def platform_of(cpu: str, node: Node) -> dict[str, str]:
    """Return what a guest with a CPU model sees of a node, as far as that is known."""
    if (facts := node.inventory) is None:
        return {}
    seen = {
        "CPU model": f"{cpu} of {facts.cpu.model}" if cpu == PASSTHROUGH else cpu or QEMU64,
        "machine type": facts.machine_type,
        "virtualization": facts.virtualization,
    }
    return {what: value for what, value in seen.items() if value}


def rules_digest(group: SecurityGroup) -> str:
    rules = [sorted(map(str, rules)) for rules in (group.inbound, group.outbound)]
    return hashlib.sha256(pack(rules)).hexdigest()


def why_unsettled(vm: Vm) -> str:
    """Return what a VM's capture or shutdown has to wait for; empty if it can begin."""
    if why := backup_blocker(vm) or reason_to_wait(vm):
        return why
    attempt = vm.status.attempt
    runs = attempt is not None and attempt.state is AttemptState.RUNNING
    is_settled = not has_open_attempt(vm) if vm.spec.power is Power.STOPPED else runs
    return "" if is_settled else "the VM is starting or stopping"


def capture_of(records: Records, vm: Vm, copy: str) -> Capture:
    """Return the description of a capture that begins now."""
    tpm = tpm_of(records, vm.id)
    return Capture(
        copy=copy,
        node=vm.status.node or "",
        at_rest=not has_open_attempt(vm),
        generation=vm.status.generation,
        change=vm.disks.change,
        tpm=tpm.number if tpm.current.generation > vm.status.generation else 0,
        disks={disk.name: disk.volume or "" for disk in vm.spec.disks},
    )


def base_of(holder: Departure | Replication, vm: Vm, base: str) -> Capture | None:
    """Return the peer's last copy, if the VM's next one can have only the changes since."""
    known = (capture for capture in (holder.capture, holder.base) if capture)
    found = next((capture for capture in known if capture.copy == base and capture.files), None)
    return None if found is None or vm.disks.rewound > found.change else found


def with_named(holder: Departure | Replication, copy: str, base: str) -> tuple[str, ...]:
    """Return the copies that a peer has named, with a new one. Raises StateConflict.

    A late call must not capture a copy again: the next increment would lack the writes in between.
    """
    if copy in holder.named:
        raise StateConflict(OVERTAKEN)
    return (*(named for named in holder.named if named != base), base, copy)[-NAMED_MAX:]


def lacks_nothing(records: Records, capture: Capture, vm: Vm) -> bool:
    """Return whether a VM has been stopped, with the same disks and TPM, ever since a capture."""
    now = replace(capture_of(records, vm, capture.copy), node=capture.node, files=capture.files)
    return capture.at_rest and bool(capture.files) and capture == now


def is_off(vm: Vm) -> bool:
    return is_stopped(vm) and not may_run_elsewhere(vm)


def cannot_start_late(vm: Vm, now: datetime) -> bool:
    """Return whether a VM's guest is off, and libvirt has no start of it left to carry out."""
    attempt = vm.status.attempt
    if not is_off(vm):
        return False
    if attempt is None or is_proven_stopped(vm) or (attempt.ran and attempt.alone):
        return True
    return now - attempt.permitted_at >= LATE_START_MAX


def is_start_in_doubt(vm: Vm, now: datetime) -> bool:
    """Return whether a running guest's shutdown would not satisfy ``cannot_start_late`` yet."""
    attempt = vm.status.attempt
    if attempt is None or attempt.alone or not has_open_attempt(vm):
        return False
    return timedelta() <= now - attempt.permitted_at < LATE_START_MAX


def decision_of(records: Records, departure: Departure | None) -> Decision:
    """A departure that a restore has brought back may have been decided, or reclaimed, since."""
    cluster = records.cluster()
    if departure is None or cluster is None:
        return Decision.UNKNOWN
    is_restored = departure.decision is Decision.OPEN and departure.epoch != cluster.epoch
    if departure.decision is Decision.MIGRATED and not departure.reclaimed:
        vm = records.find(Vm, departure.vm)
        is_restored = vm is not None and vm.status.unproven is not None
    return Decision.UNKNOWN if is_restored else departure.decision


def why_doubtful(records: RecordView, vm: Vm) -> str:
    """Return why a held VM may have arrived since a restored backup; empty if it has not."""
    cluster, arrival = records.cluster(), vm.transit and vm.transit.arrival
    if arrival and arrival.is_doubtful:
        return "it may have run since the restored backup, and no node has a record copy of it"
    if cluster is None or cluster.restored is None or vm.created_at > cluster.restored.at:
        return ""
    # A failover cannot wait for a lost node, and the standby VM's own has confirmed the hold.
    is_urgent = vm.transit is not None and vm.transit.is_standby
    nodes = (node for node in records.nodes() if not (is_urgent and node.is_off))
    late = min((node.name for node in nodes if must_tell(cluster, node)), default="")
    return late and f"it may have run on {late}, which has not reported since the restore"
