"""Unit tests of ``controlplane/cli/recommendations``."""
