"""Starts, stops, watches and measures domains."""
