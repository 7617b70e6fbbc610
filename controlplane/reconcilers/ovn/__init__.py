"""Keeps OVN in line with the records, and records what it does."""
