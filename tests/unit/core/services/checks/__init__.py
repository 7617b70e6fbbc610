"""Unit tests of ``controlplane/services/checks``."""
