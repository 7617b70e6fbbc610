"""Messages between replicas, agents and vaults."""
