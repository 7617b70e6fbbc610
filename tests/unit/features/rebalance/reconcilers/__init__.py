"""Unit tests of ``controlplane/features/rebalance/reconcilers``."""
