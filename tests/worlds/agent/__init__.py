"""Shared fixtures of the agent tests."""
