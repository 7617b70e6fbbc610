"""Unit tests of ``shared/backup_files``."""
