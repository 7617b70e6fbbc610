"""Unit tests of ``agent/vm``."""
