"""Shared fixtures of the features tests."""
