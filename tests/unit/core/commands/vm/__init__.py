"""Unit tests of ``controlplane/commands/vm``."""
