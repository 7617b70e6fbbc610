"""Unit tests of ``vault.bucket``."""
