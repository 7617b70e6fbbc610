"""The sagas of rebalancing."""
