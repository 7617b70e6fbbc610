"""Use cases for storage pools: their state, their contents, and changes to them."""
