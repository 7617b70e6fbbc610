"""Shared fixtures of the sim tests."""
