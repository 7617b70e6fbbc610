"""Unit tests of ``agent/libvirt/xml``."""
