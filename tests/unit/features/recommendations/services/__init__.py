"""Unit tests of ``controlplane/features/recommendations/services``."""
