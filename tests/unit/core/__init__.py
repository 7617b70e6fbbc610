"""Unit tests of the core of ``controlplane``."""
