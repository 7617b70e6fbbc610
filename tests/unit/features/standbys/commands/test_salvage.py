"""Tests which files that a lost node has not deleted yet go with a salvaged volume."""

import pytest
from msgspec.structs import replace

from controlplane.features.standbys.commands.salvage import _old_disks
from shared.model import DisksBefore, DiskSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.encryption.disk_keys import DiskKey
from tests.worlds.core.tables import VM_ID, a_vm

DISKS = (DiskSpec(name="root", size_gib=1),)
FIRST, SECOND, THIRD = (f"{VM_ID}-root{change}.qcow2" for change in ("", "+1", "+2"))


def state(top, pool="default", discarded=(), **fields):
    gone = tuple(PoolFile(pool=pool, name=name) for name in discarded)
    return DiskState(files=(DiskFiles(disk="root", files=(top,)),), discarded=gone, **fields)


def salvaged_files(disks, before=None):
    vm = a_vm(disks=disks, disks_before=before and DisksBefore(disks=DISKS, state=before))
    vm = replace(vm, spec=replace(vm.spec, disks=DISKS))
    return [old.files for old in _old_disks(vm, {("root", None)})]


@pytest.mark.parametrize(
    ("pool", "name", "is_included"),
    [
        ("default", THIRD, True),
        ("ssd", THIRD, False),
        ("default", f"{VM_ID}-data+2.qcow2", False),
        ("default", f"{VM_ID}-root+2.bak", False),
    ],
)
def test_discarded_files_of_the_disk_go_with_it(pool, name, is_included):
    expected = {FIRST, name} if is_included else {FIRST}
    assert salvaged_files(state(FIRST, pool, [name])) == [expected]


def test_discarded_file_stays_if_another_salvaged_volume_needs_it():
    encrypted = state(SECOND, discarded=[FIRST], keys=(DiskKey("root", "key-1"),))
    assert salvaged_files(encrypted, before=state(FIRST)) == [{SECOND}, {FIRST}]
