"""Unit tests of ``controlplane/reconcilers``."""
