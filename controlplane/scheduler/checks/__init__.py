"""The checks that reject a node, grouped by subject."""
