"""Unit tests of ``standalone``."""
