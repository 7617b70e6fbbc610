"""Decides when a snapshot gets a guest's memory, and when a start loads it (decision 87)."""
