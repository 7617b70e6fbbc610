"""Unit tests of ``controlplane/cli/terraform``."""
