"""Unit tests of ``controlplane/features/imports/services``."""
