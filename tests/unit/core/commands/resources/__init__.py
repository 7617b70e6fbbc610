"""Unit tests of ``controlplane/commands/resources``."""
