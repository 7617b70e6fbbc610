"""Implements `novacron cluster roll`, and the terminal that runs a rolling update's commands."""
