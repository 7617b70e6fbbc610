"""Unit tests of ``controlplane/commands/node``."""
