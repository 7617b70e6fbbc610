"""Unit tests of ``shared/text``."""
