"""Unit tests of ``controlplane/cli/vm``."""
