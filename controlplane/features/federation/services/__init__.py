"""The use cases of a federation."""
