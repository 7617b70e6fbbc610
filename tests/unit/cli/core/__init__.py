"""Unit tests of ``controlplane/cli/core``."""
