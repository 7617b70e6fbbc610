"""Implements rebalancing; see README.md."""
