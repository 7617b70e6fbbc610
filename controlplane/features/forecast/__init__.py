"""Implements the capacity forecast; see README.md."""
