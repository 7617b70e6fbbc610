"""Unit tests of ``controlplane/features/webhooks/services``."""
