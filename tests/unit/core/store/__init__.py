"""Unit tests of ``controlplane/store``."""
