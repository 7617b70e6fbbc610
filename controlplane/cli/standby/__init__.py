"""Implements `novacron standby`."""
