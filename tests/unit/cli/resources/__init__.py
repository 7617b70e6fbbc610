"""Unit tests of ``controlplane/cli/resources``."""
