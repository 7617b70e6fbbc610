"""Unit tests of ``agent/files``."""
