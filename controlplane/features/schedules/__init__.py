"""Schedules: shutdowns, starts and snapshots of VMs, and peaks of VM groups, at fixed times."""
