"""Unit tests of ``agent/libvirt/node``."""
