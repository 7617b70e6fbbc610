"""Injects faults into a lab."""
