"""A sample of every stored record and every message."""
