"""Tests moves of real guests to a cloud, and home."""
