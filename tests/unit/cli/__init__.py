"""Unit tests of ``controlplane/cli``."""
