"""Implements backups; see README.md."""
