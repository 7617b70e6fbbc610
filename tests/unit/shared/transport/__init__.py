"""Unit tests of ``shared/transport``."""
