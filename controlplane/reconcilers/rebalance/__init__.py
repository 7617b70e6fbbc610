"""Loops that recommend and begin rebalancings by the settings ``rebalance.…``."""
