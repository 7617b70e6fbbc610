"""Turns container images, from a registry or an archive, into disks."""
