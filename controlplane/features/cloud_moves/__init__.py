"""Restores backups at clouds, and moves VMs there."""
