"""Defines the copy of a VM's records that its node stores, and derives it from the state. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.nic_groups import group_named
from controlplane.commands.reservations import tenant_name
from controlplane.commands.restored import gaps_of
from controlplane.commands.transaction import Transaction
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import (
    DATA_CONFIRMED,
    SETTINGS_KNOWN,
    group_names,
    images_of,
    is_watched,
    ports_of,
)
from shared.journals.backups import RestoreJournal
from shared.model import AttemptState, Node, ObservedPower, Operation, OperationStep, Vm
from shared.parts.restores import UnrecordedVm
from shared.records.cloud_init import SealedSeed
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted, KeptImage
from shared.records.images import Image
from shared.records.network.security_groups import SecurityGroup
from shared.records.peering.recovery import RecoveryMember, member_id
from shared.records.standbys import StandbySeries
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.vm_groups import GroupVersion, VmGroup
from shared.records.volumes import Volume
from shared.text.units import KIB

# Saved TPM states beyond these limits are left out, the oldest first. A typical one takes 15 kB,
# and all records of a VM must fit into one commit of 128 writes and 1.5 MiB.
FIRMWARE_BYTES_MAX = 256 * KIB
FIRMWARE_COUNT_MAX = 48
# Security groups whose rules are copied; each takes up to 10 kB.
GROUPS_MAX = 16


class RecordCopy(Struct, frozen=True, kw_only=True):
    """A VM's record with those that only it uses, and its images.

    ``node`` and ``tenant`` are names, since both may be created again with other ids. ``version``
    is that of its VM group. It and the ``security_groups`` are only compared with the restored
    ones. Of two copies, the one with the greater ``as_of`` (epoch and revision) is newer. ``gaps``
    are the periods whose records earlier restores had lost. With ``deleted_at``, it is a deleted
    VM, and ``vm`` has the deletion; if ``node`` has taken it over since, ``volumes_node`` names the
    node on which it left its volumes. ``member`` and ``series`` are those of a recovery plan's VM.
    ``restore`` is the live restore from whose vault its disks still read, without its progress.
    """

    vm: Vm
    node: str
    tenant: str
    volumes: tuple[Volume, ...] = ()
    seeds: tuple[SealedSeed, ...] = ()
    tpm: TpmState | None = None
    firmware: tuple[SavedFirmware, ...] = ()
    images: tuple[Image, ...] = ()
    version: GroupVersion | None = None
    security_groups: tuple[SecurityGroup, ...] = ()
    as_of: tuple[int, int] = (0, 0)
    gaps: tuple[tuple[datetime, datetime], ...] = ()
    deleted_at: datetime | None = None
    volumes_node: str = ""
    member: RecoveryMember | None = None
    series: StandbySeries | None = None
    restore: Operation | None = None


def copy_of(state: ClusterState, vm: Vm) -> RecordCopy | None:
    """Return the copy of a VM; None if there is nothing to recover, as for a watched domain."""
    node = state.find(Node, vm.status.node or "")
    if node is None or is_watched(vm):
        return None
    earlier = () if vm.disks_before is None else vm.disks_before.disks
    volume_ids = dict.fromkeys(disk.volume for disk in (*vm.spec.disks, *earlier) if disk.volume)
    volumes = (state.find(Volume, volume_id) for volume_id in volume_ids)
    seed_ids = dict.fromkeys((vm.seed, None if vm.next_image is None else vm.next_image.seed))
    seeds = (state.find(SealedSeed, seed_id) for seed_id in seed_ids if seed_id)
    images = (_image(state, image_id) for image_id in images_of(vm))
    groups = (group_named(state, vm.tenant, name) for name in dict.fromkeys(group_names(vm)))
    tpm, arrival = state.find(TpmState, vm.id), vm.transit and vm.transit.arrival
    series = state.find(StandbySeries, arrival.series) if arrival and not vm.deleting else None
    member = member_of(state, vm)
    return RecordCopy(
        vm=_without_observations(vm),
        node=node.name,
        tenant=tenant_name(state, vm.tenant),
        volumes=tuple(volume for volume in volumes if volume and volume.vm == vm.id),
        seeds=tuple(filter(None, seeds)),
        tpm=tpm,
        firmware=tuple(_saved_firmware(state, vm, tpm, series)),
        images=tuple(replace(i, replicas=(), updated_at=i.created_at) for i in images if i),
        version=_version_of(state, vm),
        security_groups=tuple(filter(None, groups))[:GROUPS_MAX],
        gaps=gaps_of(state.cluster()),
        member=member and member.lasting,
        series=series,
        restore=_live_restore(state, vm),
    )


def _live_restore(state: ClusterState, vm: Vm) -> Operation | None:
    claim = vm.status.backup if vm.disks.lazy else None
    operation = None if claim is None else state.find(Operation, claim.operation)
    if operation is None or operation.parent or not isinstance(operation.saga, RestoreJournal):
        return None
    return replace(
        operation,
        phase="",
        steps=tuple(OperationStep(name=it.name, no_return=it.no_return) for it in operation.steps),
        updated_at=operation.created_at,
        saga=replace(operation.saga, copied=0),
    )


def continues_backup(cluster: Cluster | None, copy: RecordCopy) -> bool:
    """Return whether a copy is from between the backup and this restore, and knows all of it."""
    if cluster is None or (restored := cluster.restored) is None or restored.as_of is None:
        return False
    # A leader that was restored from an older backup has written copies of outdated records.
    is_outdated = any(backup_at < restored.backup_at < at for backup_at, at in copy.gaps)
    return restored.as_of < copy.as_of < (cluster.epoch, 0) and not is_outdated


def _image(state: ClusterState, image_id: str) -> Image | None:
    kept = state.find(KeptImage, image_id)
    return state.find(Image, image_id) or (None if kept is None else kept.image)


def member_of(records: Transaction | ClusterState, vm: Vm) -> RecoveryMember | None:
    """Return the member of a standby VM, or of one that has failed over to this cluster."""
    source = vm.recovered_from or (vm.transit and vm.transit.other)
    member = records.find(RecoveryMember, member_id(source.cell, source.vm)) if source else None
    return member if member is not None and member.vm == vm.id else None


def copy_of_deleted(state: ClusterState, deleted: Deleted) -> RecordCopy | None:
    """Return the copy of a deleted VM, without what changes until its purge; None for a volume."""
    if (vm := deleted.vm) is None:
        return None
    status = replace(vm.status, node=deleted.node)
    copy = copy_of(state, replace(vm, deleting=True, deletion=deleted.deletion, status=status))
    last = state.find(Node, vm.status.node or "")
    volumes_node = "" if last is None or last.id == deleted.node else last.name
    return copy and replace(copy, deleted_at=deleted.deleted_at, volumes_node=volumes_node)


def summary_of(copy: RecordCopy) -> UnrecordedVm:
    """Return what the cluster records about a VM until it is recovered."""
    vm = copy.vm
    # The files of a held VM's series are reserved like those of its volumes.
    series = (vm.transit.arrival.series,) if vm.transit and vm.transit.arrival else ()
    return UnrecordedVm(
        id=vm.id,
        name=vm.name,
        tenant_name=copy.tenant,
        has_copy=True,
        ports=ports_of(vm.id, vm.spec, vm.ports),
        security_groups=tuple(nic.groups for nic in vm.spec.nics),
        volumes=(*(volume.id for volume in copy.volumes), *series),
        group_name="" if vm.member is None or vm.deleting else vm.member.group_name,
    )


def _without_observations(vm: Vm) -> Vm:
    """Drop what changes often and is reported again, so that few changes need a new copy."""
    status, attempt = vm.status, vm.status.attempt
    if attempt is not None and attempt.state is AttemptState.PERMITTED:
        attempt = replace(attempt, state=AttemptState.RUNNING)
    status = replace(
        status,
        attempt=attempt,
        power_seen=ObservedPower.ABSENT,
        observed_revision=0,
        answered_request=0,
        addresses=(),
        conditions=tuple(
            noted for noted in status.conditions if noted.type in (SETTINGS_KNOWN, DATA_CONFIRMED)
        ),
        crashes=0,
        not_before=None,
        fault=None,
        migration=None,
        leftovers=(),
        kept_gib={},
        locked_since=None,
        backup=status.backup if status.backup and status.backup.restores else None,
        rests_on="",
        failed_on=(),
        standby_on="",
        program=None,
        resume=None,
        start_order=None,
    )
    return replace(vm, updated_at=vm.created_at, request=None, request_number=0, status=status)


def _saved_firmware(
    state: ClusterState, vm: Vm, tpm: TpmState | None, series: StandbySeries | None
) -> Iterator[SavedFirmware]:
    """Yield the saved states of snapshots and copies, then the retained ones, within the limits."""
    retained = () if tpm is None else tpm.retained
    ids = [snapshot.firmware for snapshot in reversed(vm.disks.snapshots) if snapshot.firmware]
    ids += (copy.firmware for copy in reversed(series.copies if series else ()) if copy.firmware)
    ids += (entry.id for entry in reversed(retained))
    free_bytes = FIRMWARE_BYTES_MAX
    for saved_id in list(dict.fromkeys(ids))[:FIRMWARE_COUNT_MAX]:
        if (saved := state.find(SavedFirmware, saved_id)) is not None:
            firmware = saved.firmware
            free_bytes -= len(firmware.uefi_variables)
            free_bytes -= 0 if firmware.tpm is None else len(firmware.tpm.secret)
            if free_bytes < 0:
                return
            yield saved


def _version_of(state: ClusterState, vm: Vm) -> GroupVersion | None:
    if vm.member is None or (group := state.find(VmGroup, vm.member.group)) is None:
        return None
    found = (version for version in group.versions if version.number == vm.member.version)
    return next((replace(version, proven=False) for version in found), None)
