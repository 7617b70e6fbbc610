"""The loops that maintain and scale VM groups."""
