"""Shuts down and deletes VMs that have expired."""
