"""The benchmark of single files from backups."""
