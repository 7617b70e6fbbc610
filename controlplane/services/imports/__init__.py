"""Serves import sources and imports."""
