"""Unit tests of ``agent/kvm``."""
