"""Implements the commands about recommendations."""
