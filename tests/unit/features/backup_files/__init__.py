"""Unit tests of ``controlplane/features/backup_files``."""
