"""The use cases of security groups."""
