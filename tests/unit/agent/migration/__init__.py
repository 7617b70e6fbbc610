"""Unit tests of ``agent/migration``."""
