"""Unit tests of ``agent/simulated``."""
