"""Unit tests of ``controlplane/services/schemas``."""
