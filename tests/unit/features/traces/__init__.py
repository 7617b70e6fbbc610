"""Unit tests of ``controlplane/features/traces``."""
