"""Unit tests of ``agent/libvirt/disks``."""
