"""Unit tests of ``controlplane/cli/network``."""
