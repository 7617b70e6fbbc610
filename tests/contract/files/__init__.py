"""The contract of the helpers that read files from backups, and the disks that it uses."""
