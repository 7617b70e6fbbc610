"""Runs container images as VMs; the agent imports this only when it has such a VM."""
