"""Unit tests of ``controlplane/features/webhooks/reconcilers``."""
