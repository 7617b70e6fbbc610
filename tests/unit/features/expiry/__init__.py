"""Unit tests of ``controlplane/features/selftest``."""
