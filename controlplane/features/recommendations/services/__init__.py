"""The services of recommendations."""
