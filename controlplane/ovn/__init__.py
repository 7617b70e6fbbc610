"""Carries overlay networks: OVN's databases, which the leader writes from the records."""
