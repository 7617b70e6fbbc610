"""Unit tests of ``controlplane/cli/cluster``."""
