"""Implements costs; see README.md."""
