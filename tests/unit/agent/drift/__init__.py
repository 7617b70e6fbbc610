"""Unit tests of ``agent/drift``."""
