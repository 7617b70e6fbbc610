"""Unit tests of ``agent/session``."""
