"""Unit tests of ``agent/libvirt/domains``."""
