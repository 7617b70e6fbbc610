"""Implements `novacron forecast`."""
