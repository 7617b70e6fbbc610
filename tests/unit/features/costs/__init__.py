"""Unit tests of ``controlplane/features/costs``."""
