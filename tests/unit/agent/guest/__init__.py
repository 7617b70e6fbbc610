"""Unit tests of ``agent/guest``."""
