"""Calls cloud providers, for replicas and for vaults."""
