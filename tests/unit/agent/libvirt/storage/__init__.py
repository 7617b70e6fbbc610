"""Unit tests of ``agent/libvirt/storage``."""
