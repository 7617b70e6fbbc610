"""The benchmark of admission rules."""
