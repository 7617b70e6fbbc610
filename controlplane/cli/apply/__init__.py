"""Implements `novacron apply`; ``sdk/objects`` compares and changes each object."""
