"""The loops that poll providers and send them the requests of operations."""
