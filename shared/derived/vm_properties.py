"""Derives properties of a VM from its record. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from shared.derived.adoption_ties import data_ties
from shared.errors import DiskElsewhere
from shared.journals.migration import Leftover, MigrationStage
from shared.model import AttemptState, Condition, DiskSpec, NicSpec, Power, Vm, VmSpec
from shared.parts.adoption import AdoptionStage
from shared.parts.attachments import DiskFiles, DiskOrigin, DiskState, PoolFile, Port, bare_address
from shared.parts.containers import ProgramStatus
from shared.parts.guest_requests import RequestKind
from shared.parts.next_size import NextSize
from shared.runtime.ids import looks_like_id, mac_address

# This condition says whether a VM has capacity on a node. HELD_UP: it has, but something else there
# keeps it from starting.
PLACED = "Placed"
# A condition that is false while no report can tell which node has the newest data of a VM.
LOCATED = "Located"
HELD_UP = "held_up"
# The reason for a new VM that would fit only by using the spare capacity for a node failure.
HELD_BACK = "held_back"
# This condition exists, and is False, while a VM's domain differs from its record.
AS_RECORDED = "AsRecorded"
# This condition exists, and is False, while a guest's UEFI variables are too large for its record.
UEFI_SAVED = "UefiVariablesSaved"
# These exist, and are False, while a TPM's state cannot be saved, and while its swtpm is dead.
TPM_SAVED = "TpmStateSaved"
TPM_RUNNING = "TpmRunning"
# This one exists, and is False, while a guest may be on another node than the recorded one, since
# another tool has migrated it. It is True from `vm locate` until the named node has reported.
ON_ITS_NODE = "OnItsNode"
# This one exists, and is False, while a guest's NICs in overlay networks are not connected.
CONNECTED = "Connected"
# This one exists, and is False, while a guest's security groups are not enforced. Its reason
# says whether the agent reports that of a bridge, or the leader of an overlay network.
FILTERED = "Filtered"
BRIDGE_RULES_PENDING = "bridge_rules_pending"
OVERLAY_RULES_PENDING = "overlay_rules_pending"
# This one exists, and is False, while a container VM's settings may be those of another image.
SETTINGS_KNOWN = "SettingsKnown"
# This one exists, and is False, from the deletion of a VM whose disks another tool had changed
# until `vm locate`. Only the deleted domain knew where the guest wrote, so no report can end it.
# With the reason CHANGES_LOST, a restored record lacks changes of a stopped VM's disks or NICs.
DATA_CONFIRMED = "DataConfirmed"
CHANGES_LOST = "changes_lost"
# This one exists, and is False, while a guest's taps are not in their bridges, or those are down.
NICS_ATTACHED = "NicsAttached"
# This one exists, and is False, while a guest's node cannot read its taps.
NICS_CHECKED = "NicsChecked"


def attempt_generation(vm: Vm) -> int:
    """Return the generation for messages about a VM: its attempt's, 0 before the first."""
    return 0 if vm.status.attempt is None else vm.status.attempt.generation


def may_have_run(vm: Vm) -> bool:
    """Return whether a guest may have written to the VM's disks.

    Older records do not say so: then any VM that ever had a start permit counts.
    """
    known = vm.status.has_run
    return vm.status.generation > 0 if known is None else known


def may_have_disks(vm: Vm) -> bool:
    """Return whether a node may have made the VM's disks, and a guest may have written to them.

    After a start permit a guest may run for long before the first report on it arrives, if its node
    is cut off from the leader in that moment.
    """
    return vm.status.generation > 0 or may_have_run(vm)


def condition(vm: Vm, kind: str) -> Condition | None:
    # A generator would take longer, and plans ask this of every VM several times.
    for found in vm.status.conditions:
        if found.type == kind:
            return found
    return None


def keeps_reservation(vm: Vm) -> bool:
    """Return whether the VM's node has reserved capacity for it since it was placed there.

    Then it starts again even where no VM can be added: it takes only what it had before it crashed,
    or before its node booted.
    """
    placed = condition(vm, PLACED)
    if placed is None or vm.status.node is None or vm.spec.power is Power.STOPPED:
        return False
    return placed.status or placed.reason == HELD_UP


def fallback_size(vm: Vm) -> NextSize | None:
    """Return the size that a VM gets back if its first start with a new one, now open, fails.

    Its node and its tenant's quota reserve capacity for that size until then.
    """
    earlier, attempt = vm.status.earlier_sizes, vm.status.attempt
    if not earlier or attempt is None or attempt.state is not AttemptState.PERMITTED:
        return None
    last = earlier[-1]
    return last.size if last.has_room and attempt.generation == last.generation + 1 else None


def is_moving(vm: Vm) -> bool:
    """Return whether two nodes may own the VM: from its claim's first stage to the switchover."""
    claim = vm.status.migration
    return claim is not None and claim.stage not in (
        MigrationStage.REQUESTED,
        MigrationStage.FINALIZE,
    )


def stopped_move_of(vm: Vm) -> str | None:
    """Return the operation that copies the disks of a stopped VM to another node."""
    claim = vm.status.backup
    return claim.operation if claim is not None and claim.migrates else None


def migration_of(vm: Vm) -> str | None:
    """Return the operation that has claimed a VM for its migration, live or not."""
    claim = vm.status.migration
    return stopped_move_of(vm) if claim is None else claim.operation


def cleanups_of(vm: Vm) -> list[Leftover]:
    """Return a VM's pending cleanups, without the copies of a migration that is in progress."""
    return [left for left in vm.status.leftovers if left.fetch != stopped_move_of(vm)]


def arrives_paused(spec: VmSpec) -> bool:
    """Return whether a guest stays paused on its new node until it is resumed there."""
    return spec.migration.strict or spec.power is Power.PAUSED


def may_run_elsewhere(vm: Vm) -> bool:
    """Return whether a node other than the VM's own may still run it."""
    return any(not leftover.empty for leftover in vm.status.leftovers)


def is_displaced(vm: Vm) -> bool:
    """Return whether a VM's node is unknown since another tool has migrated its guest."""
    return vm.status.unproven is not None and condition(vm, ON_ITS_NODE) is not None


def unknown_node(vm: Vm) -> str:
    """Return why nothing may be done to a VM whose node is unknown."""
    if vm.status.unproven is not None and is_displaced(vm):
        return f"{vm.status.unproven.why} (novacron vm locate {vm.name} NODE)"
    return "its node is not known yet after the cluster restore"


def is_deleted(vm: Vm) -> bool:
    """Return whether a VM is gone for its users: only nodes that were off still have its files.

    No other VM has its id as its name, since ids are given out when a VM is created.
    """
    return vm.deleting and vm.name == vm.id


def is_job(vm: Vm) -> bool:
    """Return whether a VM expires when its guest powers itself off."""
    return vm.expiry is not None and vm.expiry.once


def is_watched(vm: Vm) -> bool:
    """Return whether NovaCron only watches the VM's domain, which others have made."""
    return vm.adoption is not None and vm.adoption.stage is not AdoptionStage.MANAGED


def data_elsewhere(vm: Vm) -> str:
    """Return why the latest data of a VM may be in a file of another tool; empty if it is not.

    At most the definition of its domain, on its node, names that file.
    """
    changed = condition(vm, AS_RECORDED)
    is_elsewhere = changed is not None and changed.reason == DiskElsewhere.code
    return data_hold(vm) or (changed.message if changed and is_elsewhere else "")


def data_hold(vm: Vm) -> str:
    """Return why an undeleted or restored VM may be outdated; empty if it is not."""
    unconfirmed = condition(vm, DATA_CONFIRMED)
    return "" if unconfirmed is None else unconfirmed.message


def is_being_released(vm: Vm) -> bool:
    """Return whether a VM's domain is becoming libvirt's own, or may have become so already."""
    return vm.adoption is not None and vm.adoption.stage is AdoptionStage.RELEASING


def reverts_disks(vm: Vm) -> bool:
    """Return whether a refused change of a VM's disks is being reverted."""
    return vm.disks_before is not None and vm.disks_before.state == vm.disks


def disks_change(vm: Vm) -> bool:
    """Return whether the last change of a VM's disks is still to be made on its node.

    That includes a volume that the VM got before it had a node.
    """
    if vm.disks_before is not None:
        return True
    attached = {disk.name for disk in vm.spec.disks if disk.volume is not None}
    return bool(attached - {file.disk for file in vm.disks.files})


def follows_backup(vm: Vm) -> bool:
    """Return whether a guest that runs from its backup is changing over to files of its own.

    Until that is done, only its node knows for each disk which of the two files is the newest.
    """
    return bool(vm.disks.lazy) and disks_change(vm)


def switches_pool(vm: Vm) -> bool:
    """Return whether a disk is changing over to its copy in another pool.

    Until that is done, only its node knows which of the two is the newest.
    """
    return vm.disks.move is not None and vm.disks.move.switching


def start_hold(vm: Vm) -> str:
    """Return why a VM must not start: it may run elsewhere, or its disks may be outdated."""
    return (
        transit_hold(vm) or ("" if vm.old_self is None else vm.old_self.why_held) or data_hold(vm)
    )


def transit_hold(vm: Vm) -> str:
    """Return why a VM belongs to another cluster or to a cloud; empty if it does not."""
    held = vm.moved or vm.transit
    return "" if held is None else held.why_held


def is_arriving(vm: Vm) -> bool:
    """Return whether a VM is held until the cluster that it comes from has released it."""
    return vm.transit is not None and vm.transit.arrival is not None


def is_standby_vm(vm: Vm) -> bool:
    """Return whether a VM only holds a recovery plan's copies of a peer's VM."""
    return vm.transit is not None and vm.transit.is_standby


def has_migrated(vm: Vm) -> bool:
    """Return whether a VM is what has stayed behind of one that is in another cluster."""
    return vm.transit is not None and vm.transit.arrival is None and bool(vm.transit.why_held)


def settings_hold(vm: Vm) -> str:
    """Return why a container VM must not boot from its present root disk; empty if it may."""
    unknown = condition(vm, SETTINGS_KNOWN)
    return "" if unknown is None else unknown.message


def is_held_for_revert(vm: Vm) -> bool:
    """Return whether a VM's guest has to be off, whatever its desired power, until a revert."""
    return vm.status.backup is not None and vm.status.backup.reverts


def is_held_for_maintenance(vm: Vm) -> bool:
    """Return whether a VM's latest guest is shut down for maintenance, or has been."""
    return 0 < vm.status.held_generation == attempt_generation(vm)


def is_told_to_stop(vm: Vm) -> bool:
    """Return whether a held guest has its shutdown request; without one it would be destroyed."""
    if not is_held_for_maintenance(vm) or (request := vm.request) is None:
        return False
    return request.kind is RequestKind.SHUTDOWN and request.generation == attempt_generation(vm)


def migration_blocker(vm: Vm) -> str:
    """Return why a VM cannot leave its node while it runs; empty if it can."""
    if is_arriving(vm):
        return transit_hold(vm)
    if vm.adoption is None:
        return settings_hold(vm)  # At its next reboot, the guest would read the recorded settings.
    if is_being_released(vm):
        return "it is being released"
    if is_watched(vm):
        return f"NovaCron only watches it: manage it first (novacron vm manage {vm.name})"
    if not vm.adoption.ties:
        return ""
    return (
        f"{'; '.join(vm.adoption.ties)}. To change that: release the VM, change its domain, and "
        "adopt it again"
    )


def device_tie(vm: Vm) -> str:
    """Return why a device of its node keeps a VM from migrating; empty if none does."""
    if not vm.spec.devices:
        return ""
    names = ", ".join(device.name for device in vm.spec.devices)
    return f"its guest has a passthrough device ({names}), whose state cannot be copied"


def unrecorded_data(vm: Vm) -> tuple[str, ...]:
    """Return the data that an adopted VM may have on its node beside its recorded disks."""
    if vm.adoption is None:
        return ()
    return data_ties(vm.adoption.ties, {disk.name for disk in vm.spec.disks})


def undeletable_data(vm: Vm) -> tuple[str, ...]:
    """Return the data of an adopted VM that would stay, or that others may need."""
    return () if vm.adoption is None else data_ties(vm.adoption.ties)


def cd_images(spec: VmSpec) -> tuple[str, ...]:
    """Return the ids of the images in a VM's CD drives."""
    return tuple(cdrom.pinned for cdrom in spec.cdroms if cdrom.pinned is not None)


def present_origins(vm: Vm) -> tuple[DiskOrigin, ...]:
    """Return the origins of a VM's disks, without those of removed ones."""
    names = {disk.name for disk in vm.spec.disks}
    return tuple(origin for origin in vm.origins if origin.disk in names)


def images_of(vm: Vm) -> tuple[str, ...]:
    """Return the ids of the images of a VM's disks and CD drives, and of its next image."""
    coming = () if vm.next_image is None else (vm.next_image.id,)
    of_disks = (origin.image for origin in vm.origins)
    return tuple(dict.fromkeys((*of_disks, *cd_images(vm.spec), *coming)))


def is_container_root(spec: VmSpec, disk: str) -> bool:
    """Return whether a disk holds nothing but a container image and temporary files."""
    return spec.container is not None and disk == spec.disks[0].name


def with_next_settings(vm: Vm) -> Vm:
    """Return a VM with the container settings that wait for its next image, if any."""
    if (coming := vm.next_image) is None:
        return vm
    return replace(vm, spec=replace(vm.spec, container=coming.container), seed=coming.seed)


def program_of(vm: Vm) -> ProgramStatus | None:
    """Return the program of a container VM's latest attempt, once its node has reported it."""
    program = vm.status.program
    return program if program and program.generation == attempt_generation(vm) else None


def nodes_of(vm: Vm) -> tuple[str, ...]:
    """Return the nodes that have, or may have, a domain or files of a VM."""
    status = vm.status
    claim = status.migration
    if claim is None and status.unproven is None and not status.leftovers:
        # Nearly all VMs, of which the leader asks this for every change.
        return () if status.node is None else (status.node,)
    nodes = [status.node, *(leftover.node for leftover in status.leftovers)]
    if claim is not None and claim.stage is not MigrationStage.REQUESTED:
        nodes += [claim.source, claim.destination]
    if status.unproven is not None:
        nodes += status.unproven.nodes
    return tuple(dict.fromkeys(node for node in nodes if node is not None))


def ports_of(vm_id: str, spec: VmSpec, recorded: tuple[Port, ...]) -> tuple[Port, ...]:
    """Return the ports that a VM's NICs are connected to.

    VMs made before 0.4 have no recorded ports: their nodes' configuration names the bridges.
    """
    if recorded:
        return recorded
    return tuple(
        Port(network=nic.network, mac=nic.mac or mac_address(vm_id, index))
        for index, nic in enumerate(spec.nics)
    )


def ovn_nics(vm: Vm | None) -> int:
    """Return the number of a VM's NICs in overlay networks."""
    return 0 if vm is None else sum(port.ovn is not None for port in vm.ports)


def group_names(vm: Vm) -> list[str]:
    """Return the security groups of a VM's NICs; a deleted VM has none."""
    names = [name for nic in vm.spec.nics for name in nic.groups]
    return [] if names and is_deleted(vm) else names


def filtered_nics(vm: Vm) -> tuple[tuple[NicSpec, Port], ...]:
    """Return the NICs with security groups that the VM's node enforces: those outside overlays."""
    if not any(nic.groups for nic in vm.spec.nics):
        return ()
    nics = zip(vm.spec.nics, ports_of(vm.id, vm.spec, vm.ports), strict=True)
    return tuple((nic, port) for nic, port in nics if nic.groups and port.ovn is None)


def has_moved(vm: Vm) -> bool:
    """Return whether a guest has, or is about to have, connections that began on another node.

    A firewall has to pass them until the guest's next start, since it has never seen them open.
    """
    attempt, claim = vm.status.attempt, vm.status.migration
    if attempt is None or attempt.state is AttemptState.ENDED:
        return vm.status.unproven is not None
    is_migrating = claim is not None and claim.stage is not MigrationStage.REQUESTED
    return attempt.arrived or is_migrating or vm.status.unproven is not None


def held_addresses(vm: Vm) -> Iterator[tuple[str, str]]:
    """Yield the addresses that no other VM may get, each after its network's key.

    For an adopted VM this includes those that its guest reports: it had them before it had a
    record.
    """
    for port in ports_of(vm.id, vm.spec, vm.ports):
        if port.address is not None:
            yield port.network_key, bare_address(port.address)
        elif vm.adoption is not None:
            yield from ((port.network_key, address) for address in vm.status.addresses)


def addresses_of(vm: Vm) -> tuple[str, ...]:
    """Return a VM's addresses: the assigned ones, then others that its guest reports."""
    given = (bare_address(port.address) for port in vm.ports if port.address is not None)
    return tuple(dict.fromkeys((*given, *vm.status.addresses)))


def volume_name(vm_id: str, disk: str) -> str:
    """Return the name of the first volume of a VM's own disk."""
    return f"{vm_id}-{disk}.qcow2"


def first_file(vm_id: str, disk: DiskSpec) -> str:
    """Return the name of a disk's first volume; an attached one brings its own."""
    return volume_name(vm_id, disk.name) if disk.volume is None else f"{disk.volume}.qcow2"


def next_file(vm_id: str, disk: DiskSpec, change: int) -> str:
    """Return the name of the volume that a change of a VM's disks puts on top of a disk.

    Names of disks contain no plus sign.
    """
    return f"{disk.volume or f'{vm_id}-{disk.name}'}+{change}.qcow2"


def disk_of_file(file: str) -> str:
    """Return the common prefix of the names of a disk's files, which no other disk has.

    A file of another tool is a disk of its own: libvirt names one over ``vm-1-root+1.qcow2``
    ``vm-1-root+1.bak``.
    """
    own, plus, change = file.removesuffix(".qcow2").partition("+")
    is_ours = not plus or (file.endswith(".qcow2") and change.isascii() and change.isdigit())
    return own if is_ours else file


def change_of_file(file: str) -> int:
    """Return the number of the change that has made a disk's file; 0 for its first one."""
    number = file.removesuffix(".qcow2").partition("+")[2]
    return int(number) if number.isascii() and number.isdigit() else 0


def names_volume(file: str) -> bool:
    """Return whether a file belongs to a volume, which can be attached to another VM."""
    own = disk_of_file(file)
    return file.endswith(".qcow2") and own.startswith("volume-") and looks_like_id(own)


def is_inherited(file: str, top: str) -> bool:
    """Return whether a file below ``top`` belongs to the same disk, despite its name.

    That is a copy from a standby, or the file of a disk that a volume was salvaged from; never the
    copy of an image, or a file of another tool.
    """
    is_salvaged = file.startswith(("vm-", "volume-")) and names_volume(top)
    return file.endswith(".qcow2") and (is_salvaged or file.startswith("standby-series-"))


def files_of_disk(
    names: Iterable[str], vm_id: str, disk: DiskSpec, written: str
) -> tuple[str, ...]:
    """Return the volumes of a pool that belong to a disk, which includes ``written``.

    An adopted disk is that file alone: files with similar names belong to others.
    """
    own = disk.volume or f"{vm_id}-{disk.name}"
    return tuple(
        name
        for name in names
        if name == written or (name.endswith(".qcow2") and disk_of_file(name) == own)
    )


def moves_by_file(state: DiskState, copied: Collection[str]) -> bool:
    """Return whether the disks that are copied to another node keep their separate files.

    Snapshots need that. Otherwise all that the guest sees of a disk is copied into one file.
    A local memory file is copied even if all disks are shared.
    """
    if any(snapshot.memory is not None and snapshot.memory.node for snapshot in state.snapshots):
        return True
    return any(file.disk in copied for snapshot in state.snapshots for file in snapshot.files)


def over_images(vm: Vm, copied: Collection[str]) -> tuple[str, ...]:
    """Return the disks that can lie over images on another node, too; all are copied at once.

    A disk with several files, which no snapshot needs, becomes one file instead. If disks move
    file by file, each lowest file brings its image along, except a disk's only file.
    """
    others = {chain.disk for chain in vm.disks.files if len(chain.files) > 1}.intersection(copied)
    if moves_by_file(vm.disks, copied):
        others.update(chain.disk for snapshot in vm.disks.snapshots for chain in snapshot.files)
    elif others:
        return ()
    laid = (origin.disk for origin in vm.origins if not origin.copied)
    return tuple(disk for disk in laid if disk in copied and disk not in others)


def files_of(vm_id: str, spec: VmSpec, state: DiskState) -> tuple[DiskFiles, ...]:
    """Return the files of each disk of a VM, in the order of the spec."""
    recorded = {file.disk: file for file in state.files}
    return tuple(
        recorded.get(disk.name) or DiskFiles(disk=disk.name, files=(first_file(vm_id, disk),))
        for disk in spec.disks
    )


def written_files(vm_id: str, spec: VmSpec, state: DiskState) -> tuple[PoolFile, ...]:
    """Return the volume of each disk that the guest writes to, in the order of the spec."""
    return tuple(
        PoolFile(pool=disk.pool, name=made_of.files[-1])
        for disk, made_of in zip(spec.disks, files_of(vm_id, spec, state), strict=True)
    )


def all_files(vm_id: str, spec: VmSpec, state: DiskState) -> set[PoolFile]:
    """Return every file of a VM's disks and their snapshots."""
    pools = {disk.name: disk.pool for disk in spec.disks}
    chains = [*files_of(vm_id, spec, state)]
    chains += [file for snapshot in state.snapshots for file in snapshot.files]
    return {
        PoolFile(pool=pools[chain.disk], name=name)
        for chain in chains
        if chain.disk in pools
        for name in chain.files
    }


def files_with_snapshots(vm_id: str, spec: VmSpec, state: DiskState, disk: str) -> tuple[str, ...]:
    """Return the files of a disk and of its snapshots, each after its backing file; the guest
    writes to the last.
    """
    chains = [file for snapshot in state.snapshots for file in snapshot.files]
    chains += files_of(vm_id, spec, state)
    return tuple(
        dict.fromkeys(name for chain in chains if chain.disk == disk for name in chain.files)
    )


def own_files(vm_id: str, spec: VmSpec, state: DiskState) -> set[PoolFile]:
    """Return the files that are deleted with a VM: those of attached volumes stay."""
    staying = {
        PoolFile(pool=disk.pool, name=name)
        for disk, made_of in zip(spec.disks, files_of(vm_id, spec, state), strict=True)
        if disk.volume is not None
        for name in made_of.files
    }
    return (all_files(vm_id, spec, state) | set(state.discarded)) - staying


def devices_by_name(spec: VmSpec) -> dict[str, int]:
    """Return the devices that a VM takes while it runs, in thousandths of one."""
    amounts: dict[str, int] = {}
    for device in spec.devices:
        amounts[device.name] = amounts.get(device.name, 0) + device.amount
    return amounts
