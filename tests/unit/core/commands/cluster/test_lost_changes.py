"""Tests what a restored VM takes from its record copy, and which lost changes hold it."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy, copy_of
from shared.derived.vm_properties import CHANGES_LOST, DATA_CONFIRMED, data_hold
from shared.journals.migration import EndState
from shared.model import (
    SCHEMA_LEVEL,
    AttemptState,
    Condition,
    DisksBefore,
    DiskSpec,
    NicSpec,
    Power,
    Vm,
)
from shared.parts.attachments import DiskFiles, PoolFile, Port
from shared.parts.disk_moves import DiskMove, DiskPivot
from shared.records.volumes import Volume
from tests.worlds.commands.disks import ROOT
from tests.worlds.core.restored_world import DOWN, EPOCH, RUNNING, RestoredWorld
from tests.worlds.core.world import BORN

HOUR = timedelta(hours=1)
MAC = "52:54:00:00:00:09"


class Story(RestoredWorld):
    """A VM that should run, and has no guest in the backup of revision 1.100."""

    def __init__(self, level: int = SCHEMA_LEVEL) -> None:
        super().__init__()
        vm = self.vm(self.running(disks=(ROOT,), nics=()))
        attempt = replace(vm.status.attempt, state=AttemptState.ENDED)
        self.put(vm := replace(vm, status=replace(vm.status, attempt=attempt)))
        self.vm_id, self.copy = vm.id, replace(copy_of(self.state, vm), as_of=(1, 101))
        self.restore()
        cluster = self.state.cluster()
        restored = replace(cluster.restored, as_of=(1, 100))
        self.put(replace(cluster, restored=restored, schema_level=level))
        self.root = f"{vm.id}-root.qcow2"

    def settled(self, copy: RecordCopy, *guest: tuple[str, ...]) -> Vm:
        seen = self.seen("n1", 1, RUNNING if guest else DOWN, disks=guest)
        self.apply(replace(self.settle_command(self.vm_id, seen), copy=copy))
        return self.vm(self.vm_id)

    def with_volume(self, pool: str) -> RecordCopy:
        vm, volume_id = self.copy.vm, self.ids.new("volume")
        times = {"created_at": BORN, "updated_at": BORN + HOUR}
        volume = Volume(id=volume_id, name="data", size_gib=1, pool=pool, **times)
        disk = DiskSpec(name="data", size_gib=1, pool=pool, volume=volume_id)
        files = (DiskFiles(disk="data", files=(f"{volume_id}.qcow2",)),)
        spec = replace(vm.spec, disks=(ROOT, disk))
        vm = replace(vm, spec=spec, disks=replace(vm.disks, change=1, files=files))
        return replace(self.copy, vm=vm, volumes=(replace(volume, vm=vm.id, disk="data"),))


def check_hold(vm: Vm, lacks: str) -> None:
    assert (bool(data_hold(vm)), vm.spec.power is Power.STOPPED) == (bool(lacks),) * 2
    assert lacks in data_hold(vm)


@pytest.mark.parametrize(
    ("change", "doubt", "is_held"),
    [
        ("revert", "", False),
        ("revert", "other node", True),
        ("revert", "other pool", False),
        ("revert", "changing", True),
        ("revert", "not finalized", True),
        # Its node reports the files of these.
        ("move", "other pool", False),
        ("attach and detach", "changing", False),
    ],
)
def test_a_revert_that_is_not_taken_holds_the_vm(change: str, doubt: str, is_held: bool) -> None:
    story = Story(SCHEMA_LEVEL - (doubt == "not finalized"))
    vm, new = story.copy.vm, f"{story.vm_id}-root+4.qcow2"
    files = (DiskFiles(disk="root", files=(story.root,) if "attach" in change else (new,)),)
    disks = replace(vm.disks, change=4, rewound=0 if change == "move" else 4, files=files)
    changes = {
        "other pool": {"spec": replace(vm.spec, disks=(replace(ROOT, pool="other"),))},
        "changing": {"disks_before": DisksBefore(disks=vm.spec.disks, state=vm.disks)},
    }
    vm = replace(vm, disks=disks, **changes.get(doubt, {}))
    found = story.settled(replace(story.copy, vm=vm, node="n2" if doubt == "other node" else "n1"))
    check_hold(found, "disk 'root'" if is_held else "")


@pytest.mark.parametrize("runs", [False, True], ids=["stopped", "running"])
@pytest.mark.parametrize(
    ("case", "is_kept", "is_held"),
    [
        ("created", True, False),
        ("attached", True, False),
        ("newer pool", False, True),
        ("detached before the backup", False, False),
    ],
)
def test_a_newer_volume_is_kept_or_holds_a_stopped_vm(
    case: str, is_kept: bool, is_held: bool, runs: bool
) -> None:
    story = Story()
    copy = story.with_volume("other" if case == "newer pool" else "default")
    (volume,) = copy.volumes
    if at := {"attached": BORN, "detached before the backup": BORN + 2 * HOUR}.get(case):
        story.put(replace(volume, vm=None, disk="", updated_at=at))
    used = () if "detached" in case else ((f"{volume.id}.qcow2",),)
    found = story.settled(copy, *(((story.root,), *used) if runs else ()))
    assert (found.spec.disks == copy.vm.spec.disks) == is_kept
    check_hold(found, "volume 'data'" if is_held and not runs else "")


@pytest.mark.parametrize(
    ("guest", "doubt", "is_detached"),
    [
        ("stopped", "", True),
        ("lacks it", "", True),
        ("uses it", "", False),
        ("unreadable", "", False),
        ("lacks it", "the copy has it", False),
        ("stopped", "the copy has it", False),
        ("stopped", "older copy", False),
        ("stopped", "changing", True),
        ("lacks it", "changing", True),
        ("uses it", "changing", False),
        ("stopped", "changing, and at the loss", False),
    ],
)
def test_a_volume_that_was_detached_since_stays_detached(
    guest: str, doubt: str, is_detached: bool
) -> None:
    story = Story()
    attached, vm = story.with_volume("default"), story.vm(story.vm_id)
    (volume,) = attached.volumes
    files = (f"{volume.id}.qcow2",)
    vm = replace(vm, spec=attached.vm.spec, disks=replace(vm.disks, files=attached.vm.disks.files))
    before = DisksBefore(disks=vm.spec.disks, state=vm.disks) if "changing" in doubt else None
    story.put(volume)
    story.put(replace(vm, disks_before=before))
    copies = {"the copy has it": attached, "older copy": replace(story.copy, as_of=(1, 100))}
    pending = replace(story.copy.vm, disks_before=before)
    copies["changing, and at the loss"] = replace(story.copy, vm=pending)
    used = {"lacks it": [(story.root,)], "uses it": [(story.root,), files], "unreadable": [()]}

    found = story.settled(copies.get(doubt, story.copy), *used.get(guest, ()))

    known = story.state.find(Volume, volume.id)
    assert (found.spec.disks == (ROOT,), known.vm is None) == (is_detached,) * 2
    assert (known.updated_at, found.disks.discarded) == (volume.updated_at, ())
    assert not is_detached or (known.files, known.node) == (files, vm.status.node)


@pytest.mark.parametrize(
    ("runs", "doubt", "is_taken"),
    [
        (False, "", True),
        (True, "", True),
        (True, "moving again", True),
        (False, "moving again", False),
        (True, "the guest has other files", False),
        (True, "pivot", True),
        (False, "pivot", False),
        (False, "older copy", False),
        (False, "unknown key", False),
        (False, "TPM replaced at the backup", False),
        (False, "rolled back at the backup", False),
        (False, "changing at the backup", True),
    ],
)
def test_a_moved_disk_is_taken_from_a_copy(runs: bool, doubt: str, is_taken: bool) -> None:
    story = Story()
    vm, new = story.vm(story.vm_id), f"{story.vm_id}-root+4.qcow2"
    if "at the backup" in doubt:
        refused = vm.disks if "rolled back" in doubt else None
        before = DisksBefore(
            disks=(ROOT,), state=vm.disks, refused=refused, tpm_replaced="TPM" in doubt
        )
        story.put(replace(vm, disks_before=before))
    disks = replace(story.copy.vm.disks, change=4, files=(DiskFiles(disk="root", files=(new,)),))
    move = DiskMove(operation="op", disk="root", source="other", pool="next", files=(), change=5)
    pivot = DiskPivot(disk="root", pool="other", old=new, new="next", change=5)
    disks = {
        "moving again": replace(disks, move=move),
        "pivot": replace(disks, pivot=pivot),
        "unknown key": disks.with_key("root", "key-1"),
    }.get(doubt, disks)
    spec = replace(vm.spec, disks=(replace(ROOT, pool="other"),))
    copy = replace(story.copy, vm=replace(story.copy.vm, spec=spec, disks=disks))
    used = (new.replace("+4", "+5"),) if "other files" in doubt else (new,)

    found = story.settled(
        replace(copy, as_of=(1, 100)) if doubt == "older copy" else copy, *[used] * runs
    )

    assert (found.spec.disks == spec.disks) == is_taken
    assert not is_taken or (found.disks.files, found.disks_before) == (disks.files, None)
    assert found.disks.discarded == ()


@pytest.mark.parametrize("bridge", ["", "br0"], ids=["known network", "newer network"])
@pytest.mark.parametrize(
    ("as_of", "earlier_backup_at", "is_newer"),
    [
        ((1, 101), None, True),
        ((1, 100), None, False),
        ((2, 5), BORN, True),
        ((2, 5), BORN - HOUR, False),
        ((EPOCH, 5), None, False),
    ],
)
def test_nics_of_a_vm_that_has_stayed_stopped_count_if_its_copy_continues_the_backup(
    as_of, earlier_backup_at, is_newer: bool, bridge: str
) -> None:
    story = Story()
    vm, port = story.copy.vm, Port(network="db", mac=MAC, bridge=bridge)
    vm = replace(vm, spec=replace(vm.spec, nics=(NicSpec(network="db"),)), ports=(port,))
    gaps = ((earlier_backup_at, BORN + HOUR),) if earlier_backup_at else ()
    found = story.settled(replace(story.copy, vm=vm, as_of=as_of, gaps=gaps))
    assert found.ports == ((port,) if is_newer and not bridge else ())
    check_hold(found, MAC if is_newer and bridge else "")


@pytest.mark.parametrize("runs", [False, True], ids=["stopped", "running"])
@pytest.mark.parametrize("source", ["backup", "copy"])
def test_a_hold_outlasts_another_restore_unless_the_guest_runs(source: str, runs: bool) -> None:
    story = Story()
    hold = Condition(
        type=DATA_CONFIRMED, status=False, reason=CHANGES_LOST, message="lacks", since=BORN
    )
    copy = story.copy
    vm = copy.vm if source == "copy" else story.vm(story.vm_id)
    vm = replace(vm, status=replace(vm.status, conditions=(hold,)))
    if source == "copy":
        copy = replace(copy, vm=vm)
    else:
        story.put(vm)
    check_hold(story.settled(copy, *([(story.root,)] if runs else [])), "" if runs else "lacks")


@pytest.mark.parametrize(
    ("wanted", "as_of", "expected"),
    [
        (Power.RUNNING, (1, 101), Power.RUNNING),
        (Power.PAUSED, (1, 101), Power.PAUSED),
        (Power.RUNNING, (1, 100), Power.PAUSED),
    ],
)
def test_paused_guest_that_was_started_since_resumes_if_its_copy_says_so(
    wanted: Power, as_of: tuple[int, int], expected: Power
) -> None:
    story = Story()
    vm = story.vm(story.vm_id)
    story.put(replace(vm, spec=replace(vm.spec, power=Power.STOPPED)))
    newer = replace(story.copy.vm, spec=replace(vm.spec, power=wanted))
    seen = story.seen("n1", 1, EndState.HELD, disks=((story.root,),))
    command = story.settle_command(vm.id, seen)

    story.apply(replace(command, copy=replace(story.copy, vm=newer, as_of=as_of)))

    assert story.vm(vm.id).spec.power is expected


@pytest.mark.parametrize(("as_of", "is_kept"), [((1, 101), True), ((1, 100), False)])
def test_rollback_at_the_backup_deletes_no_file_of_a_later_copy(
    as_of: tuple[int, int], is_kept: bool
) -> None:
    story = Story()
    vm, overlay = story.vm(story.vm_id), f"{story.vm_id}-root+1.qcow2"
    state = replace(vm.disks, discarded=(PoolFile(pool=ROOT.pool, name=overlay),))
    before = DisksBefore(disks=(ROOT,), state=state, refused=vm.disks)
    story.put(replace(vm, disks=state, disks_before=before))
    files = (DiskFiles(disk="root", files=(story.root, overlay)),)
    newer = replace(story.copy.vm, disks=replace(story.copy.vm.disks, change=3, files=files))

    found = story.settled(replace(story.copy, vm=newer, as_of=as_of))

    assert found.disks.discarded == (() if is_kept else state.discarded)


@pytest.mark.parametrize(("rewound", "has_ended"), [(1, True), (3, False)])
def test_revert_with_a_tpm_ends_only_if_the_copy_shows_that_very_revert(
    rewound: int, has_ended: bool
) -> None:
    story = Story()
    vm = story.vm(story.vm_id)
    files = (DiskFiles(disk="root", files=(story.root, f"{vm.id}-root+1.qcow2")),)
    before = DisksBefore(disks=(ROOT,), state=vm.disks, tpm_replaced=True)
    story.put(replace(vm, disks=replace(vm.disks, files=files, rewound=1), disks_before=before))
    disks = replace(story.copy.vm.disks, change=3, files=files, rewound=rewound)

    found = story.settled(replace(story.copy, vm=replace(story.copy.vm, disks=disks)))

    assert (found.disks_before is None) == has_ended
