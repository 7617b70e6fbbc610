"""Commands on snapshots that take more than one change of a VM's disks."""
