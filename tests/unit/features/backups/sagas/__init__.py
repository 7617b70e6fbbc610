"""Unit tests of ``controlplane/features/backups/sagas``."""
