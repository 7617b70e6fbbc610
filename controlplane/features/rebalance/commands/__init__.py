"""The commands of rebalancing."""
