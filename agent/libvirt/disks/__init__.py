"""Block jobs on the disks of VMs: merges, copies, backups, restores."""
