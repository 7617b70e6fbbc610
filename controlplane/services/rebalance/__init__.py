"""Use cases of rebalancing."""
