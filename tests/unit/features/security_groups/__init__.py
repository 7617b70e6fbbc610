"""Unit tests of security groups."""
