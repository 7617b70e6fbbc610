"""Unit tests of ``controlplane/features/ovn``."""
