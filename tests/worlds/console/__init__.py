"""Shared fixtures of the console tests."""
