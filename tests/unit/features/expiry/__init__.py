"""Unit tests of ``controlplane/features/expiry``."""
