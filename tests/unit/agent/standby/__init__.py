"""Unit tests of ``agent/standby``."""
