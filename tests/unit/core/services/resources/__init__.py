"""Unit tests of ``controlplane/services/resources``."""
