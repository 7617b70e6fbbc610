"""Unit tests of ``shared/derived``."""
