"""Unit tests of ``controlplane/cli/identity``."""
