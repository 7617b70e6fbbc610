"""Unit tests of ``controlplane/features/backups/services``."""
