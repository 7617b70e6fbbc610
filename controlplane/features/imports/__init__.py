"""Implements imports; see README.md."""
