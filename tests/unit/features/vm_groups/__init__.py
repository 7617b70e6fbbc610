"""Tests VM groups."""
