"""The contracts of disks and pools: the models against real libvirt and QEMU."""
