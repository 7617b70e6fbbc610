"""The soak test: random users and faults on real nodes, for hours. See `docs/testing.md`."""
