"""Scenarios of migrations and drains in a simulated cluster."""
