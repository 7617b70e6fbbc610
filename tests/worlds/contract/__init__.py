"""Shared fixtures of the contract tests."""
