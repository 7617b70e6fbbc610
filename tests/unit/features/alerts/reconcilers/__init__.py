"""Unit tests of ``controlplane/features/alerts/reconcilers``."""
