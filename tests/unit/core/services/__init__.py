"""Unit tests of ``controlplane/services``."""
