"""Policies: admission rules with their compliance report, and rules that react to events."""
