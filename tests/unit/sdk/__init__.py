"""Tests the Python SDK against a fake API."""
