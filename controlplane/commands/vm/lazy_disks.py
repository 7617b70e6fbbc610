"""Gives the disks of a VM that runs from its backup files of their own. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from shared.derived.vm_properties import files_of, next_file
from shared.model import DisksBefore, Vm
from shared.parts.attachments import DiskFiles, PoolFile


def with_own_files(vm: Vm) -> Vm:
    """Return a VM whose lazily fetched disks follow into files of their own."""
    change = vm.disks.change + 1
    disks = {disk.name: disk for disk in vm.spec.disks}
    recorded = {file.disk for file in vm.disks.files}
    files: list[DiskFiles] = []
    discarded = list(vm.disks.discarded)
    for file in files_of(vm.id, vm.spec, vm.disks):
        disk = disks[file.disk]
        if disk.name in vm.disks.lazy:
            files.append(DiskFiles(disk=disk.name, files=(next_file(vm.id, disk, change),)))
            discarded += (PoolFile(pool=disk.pool, name=name) for name in file.files)
        elif disk.name in recorded:
            files.append(file)
    state = replace(vm.disks, change=change, files=tuple(files), discarded=tuple(discarded))
    before = DisksBefore(disks=vm.spec.disks, state=vm.disks, cdroms=vm.spec.cdroms)
    return replace(vm, disks=state, disks_before=before)
