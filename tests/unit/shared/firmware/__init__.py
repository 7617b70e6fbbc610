"""Unit tests of ``shared/firmware``."""
