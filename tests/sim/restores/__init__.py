"""Restores of the control plane after random changes of disks."""
