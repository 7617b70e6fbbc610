"""Unit tests of ``vault``."""
