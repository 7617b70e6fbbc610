"""Runs the helper guests that read files from backups; docs/decisions/0100-single-files.md."""
