"""Parses and formats text: names, addresses, units, keys."""
