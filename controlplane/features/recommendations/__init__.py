"""Implements recommendations; see README.md."""
