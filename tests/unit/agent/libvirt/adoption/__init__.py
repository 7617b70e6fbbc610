"""Unit tests of ``agent/libvirt/adoption``."""
