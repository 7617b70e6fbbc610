"""Unit tests of ``controlplane/commands/guard``."""
