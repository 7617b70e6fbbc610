"""Commands of rebalancing."""
