"""Implements single sign-on; see README.md."""
