"""Serves rules and the compliance report."""
