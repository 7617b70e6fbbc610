"""Fixtures of the tests of alerts."""
