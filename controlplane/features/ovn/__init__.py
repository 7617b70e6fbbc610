"""Implements overlay networks; see README.md."""
