"""Serves VM groups."""
