"""Single files from backups, with real helpers and a real vault."""
