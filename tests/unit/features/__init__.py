"""Unit tests of ``controlplane/features``."""
