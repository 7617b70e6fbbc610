"""Shared fixtures of the vault tests."""
