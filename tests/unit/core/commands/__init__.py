"""Unit tests of ``controlplane/commands``."""
