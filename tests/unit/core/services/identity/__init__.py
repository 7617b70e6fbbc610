"""Unit tests of ``controlplane/services/identity``."""
