"""Shared fixtures of the shared tests."""
