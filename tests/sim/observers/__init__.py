"""Records what happens in a run, independently of the product, for the invariants."""
