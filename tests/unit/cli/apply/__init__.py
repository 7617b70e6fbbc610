"""Unit tests of ``controlplane/cli/apply``."""
