"""Unit tests of ``agent/backup``."""
