"""Names a VM's disks as its guest and libvirt see them."""

from __future__ import annotations

# The cloud-init disk comes after all disks that a VM may have.
SEED_TARGET = "vdz"
# A guest sees only the first 20 characters of a virtio disk's serial number.
SERIAL_LENGTH_MAX = 20
# The libvirt secret with a Ceph pool's key has this prefix, then the pool's name.
CEPH_SECRET_PREFIX = "novacron-pool-"
# The one with a tenant's key has this prefix, then the key's id.
KEY_SECRET_PREFIX = "novacron-tenant-"


def disk_target(index: int) -> str:
    """Return the device name of a VM's disk in the guest."""
    return f"vd{chr(ord('a') + index)}"


def ceph_directory(pool: str) -> str:
    """Return what stands for the directory in the path of a Ceph pool's volume."""
    return f"ceph:{pool}"


def merge_guard(domain_name: str) -> str:
    """Return the name of the file that a domain's merge helper locks in a shared pool."""
    # AppArmor lets libvirt's virt-aa-helper read only files with the extension of a disk image.
    return f"novacron-merge-{domain_name}.guard.img"
