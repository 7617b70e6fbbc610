"""Unit tests of ``controlplane/cli/node``."""
