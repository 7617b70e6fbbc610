"""Commands for the disks and snapshots of VMs."""
