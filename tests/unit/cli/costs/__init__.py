"""Unit tests of ``controlplane/cli/costs``."""
