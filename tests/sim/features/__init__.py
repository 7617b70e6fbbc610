"""Scenarios of the features in a simulated cluster."""
