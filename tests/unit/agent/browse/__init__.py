"""Unit tests of ``agent/browse``."""
