"""Shared fixtures of the cli tests."""
