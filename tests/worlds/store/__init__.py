"""Shared fixtures of the store tests."""
