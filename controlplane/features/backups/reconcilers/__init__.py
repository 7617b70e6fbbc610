"""The reconcilers of backups."""
