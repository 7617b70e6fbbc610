"""Tests which deletions keep disks, what an undelete brings back, and when a purge is refused."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.volumes import DeleteVolume
from controlplane.commands.vm.vms import DeleteVm
from controlplane.features.undelete.commands.purging import (
    CountRetention,
    EndPurge,
    Purge,
    Renumber,
)
from controlplane.features.undelete.commands.undeleting import UndeleteVm, UndeleteVolume
from shared.derived.deleted import kept_files
from shared.errors import FieldError, NameTaken, NotFound, StateConflict
from shared.journals.imports import Hold, OldSelf
from shared.model import AttemptState, DiskSpec, NicSpec, ObservedPower, Power, Record, Vm
from shared.parts.attachments import DiskFiles, DiskState, Port, VmSnapshot
from shared.parts.cluster.settings import DeletedVmSettings
from shared.parts.expiry import Expiry
from shared.records.cloud_init import SealedSeed
from shared.records.deleted import Deleted, PurgeCause
from shared.records.networks import Network
from shared.records.tpm import TpmState
from shared.records.volumes import Volume
from tests.worlds.core.tables import DATES, NOW, VM_ID, a_cluster, a_node, a_vm, world_of
from tests.worlds.core.world import USER, CoreWorld

KEEP_S = DeletedVmSettings().keep_s
RUNNING = a_vm()
MAC = "52:54:00:00:00:01"
LAN = Network(
    id="network-1",
    name="lan",
    bridge="br0",
    subnet="10.0.0.0/24",
    first="10.0.0.10",
    last="10.0.0.20",
    **DATES,
)
PORT = Port(network="lan", mac=MAC, bridge="br0", address="10.0.0.15/24", guarded=True)
VOLUME_ID = "volume-k3f9q2000000000000000000bb"
FIRST, BRANCH, TOP = (f"{VOLUME_ID}{suffix}.qcow2" for suffix in ("", "+1", "+2"))
VOLUME = Volume(id=VOLUME_ID, name="data", size_gib=1, node="n1", files=(FIRST, TOP), **DATES)
ROOT = f"{VM_ID}-root"


def snapshot(name: str, root: tuple[str, ...], data: tuple[str, ...]) -> VmSnapshot:
    files = (DiskFiles(disk="root", files=root), DiskFiles(disk="data", files=data))
    return VmSnapshot(id=name, name=name, created_at=NOW, files=files)


# It was reverted to its first snapshot, so the second one is a branch.
WITH_VOLUME = a_vm(
    spec=replace(
        RUNNING.spec,
        disks=(*RUNNING.spec.disks, DiskSpec(name="data", size_gib=1, volume=VOLUME_ID)),
    ),
    disks=DiskState(
        change=2,
        files=(
            DiskFiles(disk="root", files=(f"{ROOT}.qcow2", f"{ROOT}+2.qcow2")),
            DiskFiles(disk="data", files=(FIRST, TOP)),
        ),
        snapshots=(
            snapshot("first", (f"{ROOT}.qcow2",), (FIRST,)),
            snapshot("second", (f"{ROOT}.qcow2", f"{ROOT}+1.qcow2"), (FIRST, BRANCH)),
        ),
    ),
)
ATTACHED = replace(VOLUME, vm=VM_ID, disk="data")


def deleted_world(vm: Vm = RUNNING, *records: Record, purge: bool = False) -> CoreWorld:
    """Return a world in which the VM's node has removed it."""
    world = world_of(a_cluster(), a_node(boot_id="boot-1"), vm, *records)
    world.node_id = "n1"
    world.apply(DeleteVm(vm_id=VM_ID, by=USER, purge=purge))
    if (left := world.state.find(Vm, VM_ID)) is not None:
        keeps = left.deletion is not None
        world.report(VM_ID, ObservedPower.ABSENT, removed=True, keeps_disks=keeps)
    return world


def deleted_in(world: CoreWorld, item_id: str = VM_ID) -> Deleted:
    return world.state.find(Deleted, item_id)


def undelete(world: CoreWorld, name: str | None = None) -> UndeleteVm:
    return UndeleteVm(item_id=VM_ID, number=deleted_in(world).number, name=name, by=USER)


def put(world: CoreWorld, *records: Record) -> None:
    for record in records:
        world.state.put(record, world.state.revision)


def unproven_start(state: AttemptState, seen: ObservedPower) -> Vm:
    attempt = replace(RUNNING.status.attempt, state=state)
    return a_vm(status=replace(RUNNING.status, attempt=attempt, power_seen=seen, has_run=False))


@pytest.mark.parametrize(
    ("vm", "cluster", "purge", "is_kept"),
    [
        pytest.param(RUNNING, {}, False, True, id="by default"),
        pytest.param(RUNNING, {}, True, False, id="purged"),
        pytest.param(RUNNING, {"deleted_vms": DeletedVmSettings(keep_s=0)}, False, False, id="off"),
        pytest.param(RUNNING, {"schema_level": 6}, False, False, id="upgrade not finalized"),
        pytest.param(a_vm(disks=DiskState(lazy=("root",))), {}, False, False, id="incomplete"),
        pytest.param(
            unproven_start(AttemptState.PERMITTED, ObservedPower.ABSENT),
            *({}, False, True),
            id="it may have run unseen",
        ),
        pytest.param(
            unproven_start(AttemptState.ENDED, ObservedPower.FAILED),
            *({}, False, False),
            id="its only start failed",
        ),
    ],
)
def test_which_deletions_keep_the_disks(
    vm: Vm, cluster: dict[str, Any], purge: bool, is_kept: bool
) -> None:
    world = deleted_world(vm, a_cluster(**cluster), TpmState(id=VM_ID), purge=purge)

    assert world.state.find(Vm, VM_ID) is None
    assert world.events().count("vm.deleted") == 1
    assert (deleted_in(world) is not None) == is_kept
    assert (world.state.find(TpmState, VM_ID) is not None) == is_kept


def test_a_vm_is_not_a_deleted_vm_while_its_guest_may_run() -> None:
    world = world_of(a_cluster(), a_node(), RUNNING)
    world.apply(DeleteVm(vm_id=VM_ID, by=USER))
    assert deleted_in(world) is None


def test_a_node_that_is_off_is_left_only_the_domain_to_remove() -> None:
    world = world_of(a_cluster(), a_node(boot_id="off boot-1"), RUNNING)
    world.apply(DeleteVm(vm_id=VM_ID, by=USER))

    assert [(left.node, left.disks) for left in world.vm(VM_ID).status.leftovers] == [("n1", ())]
    assert deleted_in(world).vm.spec.nics == RUNNING.spec.nics
    assert "removed its domain" in str(world.refused(undelete(world)))


def test_a_purge_deletes_no_file_of_an_attached_volume() -> None:
    kept = kept_files(deleted_in(deleted_world(WITH_VOLUME, ATTACHED)))

    own = {f"{ROOT}.qcow2", f"{ROOT}+1.qcow2", f"{ROOT}+2.qcow2"}
    assert {file.name for file in kept.files} == {*own, BRANCH}
    assert {file.name for tops in kept.needed for file in tops} == own


def test_a_vm_comes_back_stopped_as_it_was_but_for_its_expiry() -> None:
    vm = a_vm(ports=(PORT,), seed="seed-1", uefi_variables=b"entries", expiry=Expiry(until=NOW))
    world = deleted_world(vm, LAN)

    operation = world.ended(world.apply(undelete(world)))

    back = world.vm(VM_ID)
    assert operation.notes == ()
    assert deleted_in(world) is None
    assert back.spec == replace(vm.spec, power=Power.STOPPED)
    assert replace(back, spec=vm.spec, status=vm.status, updated_at=vm.updated_at) == replace(
        vm, expiry=None
    )
    assert (back.status.node, back.status.attempt, back.status.has_run) == ("n1", None, True)
    assert back.status.generation > vm.status.generation


@pytest.mark.parametrize(
    ("other", "network", "expected", "note"),
    [
        (replace(PORT, mac="52:54:00:00:00:02"), LAN, [(True, "10.0.0.10/24")], "10.0.0.15 is no"),
        (replace(PORT, address="10.0.0.10/24"), LAN, [(False, "10.0.0.15/24")], f"{MAC} was taken"),
        (None, None, [], "is left out"),
    ],
)
def test_what_was_taken_since_is_named_and_left_out(
    other: Port | None, network: Network | None, expected: list[tuple[bool, str]], note: str
) -> None:
    world = deleted_world(a_vm(ports=(PORT,)), *filter(None, [network]))
    if other is not None:
        put(world, a_vm(id="vm-other", name="other", domain_uuid="other", ports=(other,)))

    (said,) = world.ended(world.apply(undelete(world))).notes

    assert note in said
    assert [(port.mac == MAC, port.address) for port in world.vm(VM_ID).ports] == expected


def test_a_nic_whose_security_group_is_gone_does_not_come_back_unfiltered() -> None:
    spec = replace(RUNNING.spec, nics=(NicSpec(network="lan", groups=("web",)),))
    world = deleted_world(a_vm(spec=spec, ports=(PORT,)), LAN)
    world.apply(undelete(world))
    assert world.vm(VM_ID).spec.nics == ()


@pytest.mark.parametrize(
    ("since", "is_attached"),
    [
        ({}, True),
        ({"vm": "vm-other"}, False),
        ({"change": 3}, False),
        ({"files": (TOP,)}, False),
        ({"deleting": True}, False),
    ],
)
def test_only_an_untouched_volume_is_attached_again(
    since: dict[str, Any], is_attached: bool
) -> None:
    world = deleted_world(WITH_VOLUME, ATTACHED)
    put(world, replace(world.state.find(Volume, VOLUME_ID), **since))

    notes = world.ended(world.apply(undelete(world))).notes

    back = world.vm(VM_ID)
    assert (world.state.find(Volume, VOLUME_ID).vm == VM_ID) == is_attached
    assert len(back.spec.disks) == 1 + is_attached
    assert [len(snapshot.files) for snapshot in back.disks.snapshots] == [1 + is_attached, 1]
    assert any("volume" in note for note in notes)


@pytest.mark.parametrize("hold", [Hold.BACK, Hold.ARRIVING, Hold.RESTORED])
def test_a_held_vm_comes_back_with_its_hold(hold: Hold) -> None:
    world = deleted_world(a_vm(old_self=OldSelf(id="import-1", name="old", hold=hold)))
    world.apply(undelete(world))
    assert world.vm(VM_ID).old_self.why_held


def test_a_change_that_only_the_removal_reports_is_named_at_the_undelete() -> None:
    world = world_of(a_cluster(), a_node(boot_id="boot-1"), RUNNING)
    world.node_id = "n1"
    world.apply(DeleteVm(vm_id=VM_ID, by=USER))
    found = (FieldError("root", "disk_elsewhere", "its disk is in another file"),)
    world.report(VM_ID, ObservedPower.ABSENT, removed=True, keeps_disks=True, differences=found)

    assert "in another file" in world.ended(world.apply(undelete(world))).notes[0]


def test_a_taken_name_needs_another_one() -> None:
    world = deleted_world()
    put(world, a_vm(id="vm-other", domain_uuid="other"))

    assert isinstance(world.refused(undelete(world)), NameTaken)
    world.apply(undelete(world, "again"))
    assert world.vm(VM_ID).name == "again"


def test_purge_and_undelete_exclude_each_other() -> None:
    world, purge = deleted_world(), Purge(item_id=VM_ID, by=USER)
    world.apply(purge)
    assert "its purge has begun" in str(world.refused(undelete(world)))

    world = deleted_world()
    world.apply(undelete(world))
    assert isinstance(world.refused(purge), NotFound)


def test_an_undelete_counts_only_for_the_number_that_its_node_has_checked() -> None:
    world = deleted_world()
    checked = undelete(world)
    world.apply(Renumber(item_id=VM_ID, number=checked.number, node="n1"))
    assert isinstance(world.refused(checked), StateConflict)


def test_only_the_end_of_a_purge_deletes_the_secrets() -> None:
    seed = SealedSeed(id="seed-1", tenant="default", created_at=NOW, key_id="k", sealed=b"s")
    world = deleted_world(a_vm(seed=seed.id), seed, TpmState(id=VM_ID))
    end = EndPurge(item_id=VM_ID, number=deleted_in(world).number)
    assert isinstance(world.refused(end), StateConflict)
    world.apply(Purge(item_id=VM_ID, by=USER))
    assert world.state.count(SealedSeed) == world.state.count(TpmState) == 1

    world.apply(end)

    assert [world.state.count(kind) for kind in (SealedSeed, TpmState, Deleted)] == [0, 0, 0]


@pytest.mark.parametrize(
    ("steps_s", "expected"),
    [([KEEP_S - 1], None), ([KEEP_S], PurgeCause.AGE), ([KEEP_S - 1, 1], PurgeCause.AGE)],
)
def test_retention_adds_up_the_watched_time(
    steps_s: list[int], expected: PurgeCause | None
) -> None:
    world = deleted_world()
    for watched_s in steps_s:
        seen = deleted_in(world)
        count = CountRetention(
            item_id=VM_ID, number=seen.number, seen=seen.retention, watched_s=watched_s
        )
        world.apply(count)

    assert deleted_in(world).purge is expected
    assert isinstance(world.refused(count), StateConflict), "no time is counted twice"


@pytest.mark.parametrize(
    ("fields", "is_kept"),
    [
        ({}, True),
        ({"files": ()}, False),
        ({"files": (f"{ROOT}.qcow2", TOP)}, False),
        ({"files": ("standby-series-1.data.qcow2", TOP)}, True),
        ({"files": ("standby-series-1.data.qcow2",)}, False),
    ],
)
def test_which_volumes_can_be_undeleted(fields: dict[str, Any], is_kept: bool) -> None:
    world = world_of(a_cluster(), a_node(), replace(VOLUME, **fields))
    world.apply(DeleteVolume(volume_id=VOLUME_ID, by=USER))

    assert (deleted_in(world, VOLUME_ID) is not None) == is_kept
    if is_kept:
        assert world.state.find(Volume, VOLUME_ID) is None
        number = deleted_in(world, VOLUME_ID).number
        world.apply(UndeleteVolume(item_id=VOLUME_ID, number=number, name=None, by=USER))
        assert world.state.find(Volume, VOLUME_ID).files == fields.get("files", VOLUME.files)
