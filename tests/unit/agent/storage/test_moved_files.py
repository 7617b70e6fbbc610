"""Tests which backing files are copied before a VM moves, and how their paths are rewritten."""

from __future__ import annotations

import pytest

from agent.hypervisor.backing_files import backing_files
from agent.hypervisor.disk_plan import PoolVolumes, retained_gib
from agent.libvirt.storage.qcow2_header import HEAD_BYTES, backing_name, with_backing
from shared.derived.vm_properties import moves_by_file
from shared.errors import HypervisorError
from shared.messages.file_orders import same_copies
from shared.model import DiskSpec
from shared.parts.attachments import DiskFiles, DiskOrigin, DiskState, VmSnapshot
from shared.text.units import GIB
from tests.worlds.agent.qcow2_builder import qcow2
from tests.worlds.core.world import BORN, desired, spec

DISKS = (DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=1, pool="shared"))


def snapshot(name: str, *files: str) -> VmSnapshot:
    return VmSnapshot(
        id=name, name=name, created_at=BORN, files=(DiskFiles(disk="root", files=files),)
    )


# The guest went back to "a" after "b" was taken: it writes to d, and b and c are beside it.
STATE = DiskState(
    files=(DiskFiles(disk="root", files=("a", "d")), DiskFiles(disk="data", files=("e", "f"))),
    snapshots=(snapshot("one", "a"), snapshot("two", "a", "b", "c")),
)


def test_backing_files_are_copied_lowest_first_without_the_active_one() -> None:
    wish = desired(spec=spec(disks=DISKS), disks=STATE)
    assert backing_files(wish, ("root",)) == tuple(same_copies("default", ("a", "b", "c")))
    assert backing_files(wish, ()) == ()


@pytest.mark.parametrize("copied", [False, True])
def test_lowest_backing_file_names_its_image_unless_it_was_copied(copied: bool) -> None:
    origins = (DiskOrigin(disk="root", image="image-1", copied=copied),)
    wish = desired(spec=spec(disks=DISKS), disks=STATE, origins=origins)
    assert backing_files(wish, ("root",))[0].image == (None if copied else "image-1")


def test_only_disks_that_a_snapshot_needs_come_file_by_file() -> None:
    assert moves_by_file(STATE, ("root", "data"))
    assert not moves_by_file(STATE, ("data",))
    assert not moves_by_file(DiskState(files=STATE.files), ("root",))


def test_space_of_snapshots_is_rounded_up_to_whole_gib() -> None:
    sizes = {"a": GIB, "b": 1, "c": GIB, "d": 9 * GIB, "e": 1, "f": 9 * GIB}
    volumes = PoolVolumes(sizes_bytes={}, allocated_bytes=sizes, below={})
    pools = {"default": volumes, "shared": volumes}
    assert retained_gib("vm-1", spec(disks=DISKS), STATE, pools) == {"default": 3, "shared": 1}


def laid_over(path: str) -> bytes:
    head = bytearray(qcow2(backing_offset=512, backing_length=len(path))[:HEAD_BYTES])
    head[512 : 512 + len(path)] = path.encode()
    return bytes(head)


@pytest.mark.parametrize("path", ["/a/much/longer/path/than/before/a.qcow2", "/a.qcow2"])
def test_a_file_is_laid_over_the_same_one_at_its_new_place(path: str) -> None:
    before = "/var/lib/libvirt/images/a.qcow2"
    moved = with_backing(laid_over(before), path)
    assert moved == laid_over(path)
    assert (backing_name(moved), len(moved)) == ("a.qcow2", HEAD_BYTES)
    assert with_backing(moved, before) == laid_over(before)


def test_backing_path_needs_a_qcow2_header_with_enough_room() -> None:
    assert backing_name(qcow2()) is None
    with pytest.raises(HypervisorError, match="qcow2"):
        backing_name(b"something else, and long enough to have a header in it")
    with pytest.raises(HypervisorError, match="no space"):
        with_backing(laid_over("/a.qcow2"), "/" + 1100 * "a")
