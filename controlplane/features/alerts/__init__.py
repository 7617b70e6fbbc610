"""Implements alerts; see README.md."""
