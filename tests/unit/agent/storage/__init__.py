"""Unit tests of ``agent/storage``."""
