"""Unit tests of ``controlplane/features/backups/reconcilers``."""
