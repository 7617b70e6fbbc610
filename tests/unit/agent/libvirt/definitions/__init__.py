"""Unit tests of ``agent/libvirt/definitions``."""
