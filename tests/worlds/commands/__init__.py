"""Shared fixtures of the commands tests."""
