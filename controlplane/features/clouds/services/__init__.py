"""Serves clouds, and the use cases of VMs at clouds."""
