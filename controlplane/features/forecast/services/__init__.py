"""The services of the capacity forecast."""
