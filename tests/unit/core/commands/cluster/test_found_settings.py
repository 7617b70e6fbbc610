"""Tests with which settings a restored container VM may start the root disk on its node."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import copy_of
from controlplane.services.checks.vms import check_vm
from shared.derived.vm_properties import settings_hold
from shared.model import DiskSpec, ObservedPower, Power
from shared.parts.attachments import DiskFiles, DiskState
from shared.parts.containers import ContainerSpec, Mount
from tests.worlds.core.restored_world import DOWN, RUNNING, RestoredWorld

DISKS = tuple(DiskSpec(name=name, size_gib=1) for name in ("root", "data"))


def mounting(disk, path):
    return ContainerSpec(mounts=(Mount(disk=disk, path=path),))


class Story(RestoredWorld):
    """A VM that mounts /old in the backup, which has its first root disk."""

    def __init__(self):
        super().__init__()
        self.vm_id = self.running(disks=DISKS)
        vm = self.vm(self.vm_id)
        self.put(replace(vm, spec=replace(vm.spec, container=mounting("data", "/old"))))
        self.backed_up = self.vm(self.vm_id)
        self.restore()

    def root(self, *numbers):
        return tuple(f"{self.vm_id}-root{f'+{n}' if n else ''}.qcow2" for n in numbers)

    def copy(self, number, mounted="data", power=Power.RUNNING):
        """Return the record copy after the update ``number``, which mounts /new."""
        vm, files = self.backed_up, (DiskFiles(disk="root", files=self.root(number)),)
        disks = (DISKS[0], replace(DISKS[1], name=mounted))
        spec = replace(vm.spec, disks=disks, container=mounting(mounted, "/new"), power=power)
        state = DiskState(change=number, rewound=number, files=files)
        return copy_of(self.state, replace(vm, spec=spec, disks=state))

    def recover(self, copy, end, generation=2, found=()):
        disks = (self.root(*found),) if found else ()
        command = self.settle_command(self.vm_id, self.seen("n1", generation, end, disks=disks))
        self.apply(replace(command, copy=copy))

    def outcome(self):
        vm = self.vm(self.vm_id)
        findings = check_vm(vm, None, self.clock.now(), sees_nodes=True)
        is_held = bool(settings_hold(vm))
        assert any(issue.code == "vm_changed_by_restore" for issue in findings) == is_held
        assert bool(settings_hold(copy_of(self.state, vm).vm)) == is_held
        return vm.spec.container.mounts[0].path, is_held, vm.spec.power


@pytest.mark.parametrize(
    ("generation", "found", "copy", "path", "is_held"),
    [
        (2, [1], [1], "/new", False),
        (2, [1, 2], [1], "/new", False),
        (2, [1], None, "/old", True),
        (2, [2], [1], "/old", True),
        (2, [1], [1, "volume"], "/new", True),
        # A snapshot, and a disk move of the same guest.
        (2, [0, 1], None, "/old", False),
        (1, [1], None, "/old", False),
    ],
)
def test_running_guest_has_its_settings_or_no_next_start(generation, found, copy, path, is_held):
    story = Story()

    story.recover(copy and story.copy(*copy), RUNNING, generation, found)

    assert story.outcome() == (path, is_held, Power.RUNNING)


@pytest.mark.parametrize(
    ("found", "copy", "outcome"),
    [
        ([1], [1], ("/new", False, Power.RUNNING)),
        ([1, 2], [1], ("/new", False, Power.RUNNING)),
        ([0, 1], None, ("/old", False, Power.RUNNING)),
        ([1], None, ("/old", True, Power.STOPPED)),
        ([2], [1], ("/new", True, Power.STOPPED)),
        ([1], [1, "volume"], ("/new", True, Power.STOPPED)),
        ([1], [1, "data", Power.STOPPED], ("/new", False, Power.STOPPED)),
    ],
)
def test_stopped_vm_starts_only_with_the_settings_of_its_root_disk(found, copy, outcome):
    story = Story()

    story.recover(copy and story.copy(*copy), DOWN)
    story.report(story.vm_id, ObservedPower.STOPPED, disk_files=(story.root(*found),))

    assert story.outcome() == outcome


def test_standby_copies_from_before_the_found_image_count_as_earlier_ones():
    story = Story()
    vm = story.vm(story.vm_id)
    story.put(replace(vm, disks=DiskState(change=1000)))

    story.recover(story.copy(1), RUNNING, found=[1])

    assert story.vm(story.vm_id).disks.rewound == 1000
