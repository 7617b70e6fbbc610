"""Unit tests of ``agent/relay``."""
