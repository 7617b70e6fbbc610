"""Implements `novacron cluster roll`: rolling updates, and the terminal that runs their commands."""
