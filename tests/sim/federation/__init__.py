"""Three whole cells in one virtual loop."""
