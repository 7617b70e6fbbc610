"""Tests migrations and drains on real nodes."""
