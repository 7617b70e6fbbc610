"""Unit tests of ``controlplane/features/forecast``."""
