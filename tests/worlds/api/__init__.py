"""Shared fixtures of the API tests."""
