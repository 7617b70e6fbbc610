"""The reconcilers of rebalancing."""
