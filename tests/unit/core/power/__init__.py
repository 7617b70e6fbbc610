"""Unit tests of ``controlplane/power``."""
