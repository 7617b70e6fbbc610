"""Implements standbys; see README.md."""
