"""Unit tests of ``controlplane/cli/webhooks``."""
