"""The sagas of backups."""
