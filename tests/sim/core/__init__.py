"""Scenarios of VMs, disks and nodes in a simulated cluster."""
