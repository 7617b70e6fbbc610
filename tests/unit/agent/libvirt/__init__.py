"""Unit tests of ``agent/libvirt``."""
