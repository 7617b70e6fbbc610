"""Unit tests of ``controlplane/commands/cluster``."""
