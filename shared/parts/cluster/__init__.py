"""The parts of the cluster's own record."""
