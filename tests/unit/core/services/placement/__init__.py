"""Unit tests of ``controlplane/services/placement``."""
