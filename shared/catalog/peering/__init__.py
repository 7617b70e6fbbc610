"""Describes what moves VMs to other clusters and to clouds."""
