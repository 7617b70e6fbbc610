"""Rolling node updates, and the shutdown of the whole cluster; see README.md."""
