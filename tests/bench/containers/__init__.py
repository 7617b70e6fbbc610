"""The benchmark of container images."""
