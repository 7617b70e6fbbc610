"""Unit tests of ``agent/libvirt/migration``."""
