"""Shared fixtures of the scheduler tests."""
