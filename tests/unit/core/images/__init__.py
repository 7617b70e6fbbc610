"""Unit tests of ``controlplane/images``."""
