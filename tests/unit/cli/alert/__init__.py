"""Unit tests of ``controlplane/cli/alert``."""
