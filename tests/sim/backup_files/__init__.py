"""Stories of the helpers that read files from backups."""
