"""Tests which snapshots of a restored VM its node's record copy proves to be deleted."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import copy_of
from controlplane.commands.cluster.recovery import SettleVm, StoredFiles
from controlplane.commands.cluster.restored_vm import restored_vm
from controlplane.commands.vm.disks import files_merged
from controlplane.commands.vm.locate_vm import ReportedDomain
from controlplane.commands.vm.snapshots import DeleteSnapshot
from shared.journals.migration import EndState
from shared.messages.queries import Sighting
from shared.model import DisksBefore, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.disk_moves import PivotRequest, PivotResult
from shared.parts.restores import Restored
from tests.worlds.commands.disks import ROOT, id_of, made, snapshot
from tests.worlds.core.world import BORN, USER, CoreWorld
from tests.worlds.features.backed_up import CLUSTER

AS_RECORDED = {"a": [0], "b": [0, 1], "c": [0, 1, 2]}


class Story(CoreWorld):
    """A VM with three snapshots in the backup; ``early_copy`` was made before the last."""

    def __init__(self) -> None:
        super().__init__()
        self.vm_id = self.running(disks=(ROOT,))
        for name in AS_RECORDED:
            self.early_copy = self.copy()
            snapshot(self, self.vm_id, name)
            made(self, self.vm_id)
        self.backed_up = self.vm(self.vm_id)

    def copy(self, merged=()):
        gone = tuple(PoolFile(pool="default", name=self.file(number)) for number in merged)
        return copy_of(self.state, files_merged(self.vm(self.vm_id), gone))

    def file(self, number):
        return f"{self.vm_id}-root{f'+{number}' if number else ''}.qcow2"

    def delete(self, name):
        snapshot_id = id_of(self, self.vm_id, name)
        self.apply(DeleteSnapshot(vm_id=self.vm_id, snapshot_id=snapshot_id, by=USER))
        made(self, self.vm_id)

    def restore(self, copy, guest=None, **more):
        """Settle the backup's VM, found stopped unless its ``guest`` has files; return its
        snapshots' files by their numbers.
        """
        self.state.put(restored_vm(self.backed_up, 1000, self.clock.now()), self.state.revision)
        node, power = self.node(), ObservedPower.STOPPED
        sighting = Sighting(vm_id=self.vm_id, generation=1, end=EndState.DOWN, power=power)
        if guest is not None:
            disks, power = (tuple(map(self.file, guest)),) * bool(guest), ObservedPower.RUNNING
            sighting = replace(sighting, end=EndState.RUNNING, power=power, disks=disks)
        seen = ReportedDomain(
            node_id=node.id, node_name=node.name, boot_id=node.boot_id, sighting=sighting
        )
        reporters = frozenset({node.id})
        self.apply(
            SettleVm(
                vm_id=self.vm_id, seen=(seen,), reported_by=reporters, by=USER, copy=copy, **more
            )
        )
        disks, numbers = self.vm(self.vm_id).disks, {self.file(n): n for n in range(7)}
        assert not disks.discarded
        return {s.name: [numbers[name] for name in s.files[0].files] for s in disks.snapshots}


@pytest.mark.parametrize(
    ("deleted", "merged", "left"),
    [
        ("", [], AS_RECORDED),
        ("a", [], {"b": [0, 1], "c": [0, 1, 2]}),
        ("a", [1], {"b": [0], "c": [0, 2]}),
        ("b", [2], {"a": [0], "c": [0, 1]}),
        # No chain can show this: a revert to "c" would also have left the recorded top file.
        ("c", [3], {"a": [0], "b": [0, 1]}),
        ("abc", [1, 2, 3], {}),
    ],
)
def test_snapshots_that_were_deleted_since_the_backup_stay_deleted(deleted, merged, left):
    story = Story()
    for name in deleted:
        story.delete(name)

    assert story.restore(story.copy(merged)) == left


@pytest.mark.parametrize("doubt", ["no copy", "older copy", "other history", "standby's disks"])
def test_snapshots_stay_unless_the_copy_has_seen_them_on_these_disks(doubt):
    story = Story()
    for name in AS_RECORDED:
        story.delete(name)
    copy, now, day = story.copy(), story.clock.now(), timedelta(days=1)
    elsewhere = DiskState(change=9, files=(DiskFiles(disk="root", files=("series.1.qcow2",)),))
    copies = {
        "no copy": None,
        "older copy": story.early_copy,
        "other history": replace(copy, gaps=((now - day, now + day),)),
        "standby's disks": replace(copy, node="other", vm=replace(copy.vm, disks=elsewhere)),
    }

    assert story.restore(copies[doubt]) == AS_RECORDED


@pytest.mark.parametrize("witness", ["record copy", "guest"])
@pytest.mark.parametrize(("is_overlay", "files"), [(False, [0, 1, 2, 4]), (True, [0, 1, 2, 3, 4])])
def test_snapshot_requested_during_a_pivot_gets_its_new_file(witness, is_overlay, files):
    story, runs = Story(), ObservedPower.RUNNING
    request = PivotRequest(disk="root", change=3, is_overlay=is_overlay)
    story.report(story.vm_id, runs, pivot_request=request)
    snapshot(story, story.vm_id, "d")
    story.backed_up = story.vm(story.vm_id)
    story.report(story.vm_id, runs, pivot_result=PivotResult(change=4, is_made=True), disk_change=5)
    found = story.restore(None, [*files, 5]) if witness == "guest" else story.restore(story.copy())
    assert found == AS_RECORDED | {"d": files}
    assert story.vm(story.vm_id).disks.pivot is None


@pytest.mark.parametrize(
    ("has_copy", "guest", "left"),
    [
        # 2 was merged into 1 and 3 copied to 4, or the VM was reverted to "b".
        (False, [0, 1, 4], {"a": [0], "c": [0, 1, 2], "recovered-2": [0, 1]}),
        (
            False,
            [0, 4, 5],
            {"b": [0, 1], "c": [0, 1, 2], "recovered-1": [0], "recovered-5": [0, 4]},
        ),
        (False, [0, 1, 2, 4], AS_RECORDED),
        # 3 got the overlay 4 and was merged into 2, and 4 was copied to 5.
        (False, [0, 1, 2, 5], {"a": [0], "b": [0, 1], "recovered-3": [0, 1, 2]}),
        (True, [0, 1, 4], AS_RECORDED),
    ],
)
def test_snapshot_that_may_be_overwritten_below_a_pivot_loses_its_name(has_copy, guest, left):
    story, restored = Story(), Restored(backup_at=BORN, at=BORN, recovering=True)
    copy = story.copy() if has_copy else None
    story.state.put(replace(CLUSTER, epoch=1, restored=restored), 1)
    assert story.restore(copy, guest) == left


def after_restore(story: Story) -> Story:
    restored = Restored(backup_at=BORN, at=BORN, recovering=True)
    story.state.put(replace(CLUSTER, epoch=1, restored=restored), 1)
    return story


@pytest.mark.parametrize(
    ("below", "left"),
    [
        ({1: 0, 2: 1, 3: 2}, "a b c"),
        ({2: 0, 3: 2}, "b c"),
        ({1: 0, 2: 0, 3: 2}, "b c"),
        ({3: 0}, "c"),
        ({1: 0, 2: 1, 5: 2}, "a b recovered-3"),
        # A revert to "a", which has deleted only the top file.
        ({1: 0, 2: 1, 5: 0}, "a b c"),
        # A file is lost, but nothing was merged.
        ({2: 1, 3: 2}, "a b c"),
    ],
)
def test_files_of_a_stopped_vm_tell_which_snapshots_were_overwritten(below, left):
    story = after_restore(Story())
    files = {story.file(0): ""} | {story.file(n): story.file(lower) for n, lower in below.items()}
    assert list(story.restore(None, stored=StoredFiles(below=files))) == left.split()


def test_stopped_vm_is_held_while_its_files_are_unknown():
    story = after_restore(Story())
    assert story.restore(None, stored=StoredFiles(fault="no answer")) == AS_RECORDED
    assert "cannot be checked: no answer" in story.vm(story.vm_id).status.unproven.why


@pytest.mark.parametrize("has_copy", [False, True])
def test_running_vm_is_held_while_neither_its_guest_nor_a_copy_shows_its_files(has_copy):
    story = Story()
    copy = story.copy() if has_copy else None
    assert after_restore(story).restore(copy, guest=[]) == AS_RECORDED
    assert (story.vm(story.vm_id).status.unproven is None) is has_copy


def test_overlay_of_a_merge_gets_no_recovered_snapshot():
    story = Story()
    story.delete("c")
    copy = story.copy()
    assert after_restore(story).restore(copy, [0, 1, 2, 3, 4]) == {"a": [0], "b": [0, 1]}


@pytest.mark.parametrize("doubt", ["", "not rewound", "other node", "other pool", "changing"])
def test_stopped_vm_gets_the_files_of_a_revert_only_from_a_copy_of_these_disks(doubt):
    story = Story()
    copy, files = story.copy(), (DiskFiles(disk="root", files=(story.file(0), story.file(4))),)
    vm = replace(copy.vm, disks=replace(copy.vm.disks, change=4, rewound=4, files=files))
    before = DisksBefore(disks=vm.spec.disks, state=copy.vm.disks)
    vm = {
        "not rewound": replace(vm, disks=replace(vm.disks, rewound=0)),
        "other pool": replace(vm, spec=replace(vm.spec, disks=(replace(ROOT, pool="other"),))),
        "changing": replace(vm, disks_before=before),
    }.get(doubt, vm)
    node = "other" if doubt == "other node" else copy.node

    assert story.restore(replace(copy, vm=vm, node=node)) == AS_RECORDED
    assert story.vm(story.vm_id).disks.files == (story.backed_up.disks.files if doubt else files)
