"""Bugs that the soak test must find. Each changes only the lab's copy of the product."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple


class Bug(NamedTuple):
    file: str
    old: str
    new: str

    def plant(self, source_dir: Path) -> None:
        path = source_dir / self.file
        path.write_text(path.read_text().replace(self.old, self.new))


_PIVOT = "domain.blockJobAbort(target, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT)"
# Block 2 of a guest, which is in the third cluster behind the first MiB.
_ERASE = 'qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend "write -P 0 1152k 512"'

BUGS = {
    # The new file of a disk move lacks one write.
    "lost-write": Bug(
        "agent/libvirt/disks/disk_copies.py",
        _PIVOT,
        f"{_PIVOT}; libvirt_qemu.qemuMonitorCommand(domain, {_ERASE!r}, 1)",
    ),
    # An unreachable node counts as off, and its VMs restart, before a device has switched it.
    "early-restart": Bug(
        "controlplane/sagas/fence.py",
        "return await _switch_off(context, node, left.total_seconds())",
        "return Done(switched_off(node.boot_id))",
    ),
}
