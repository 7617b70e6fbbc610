"""VM groups: identical VMs that are created, replaced, updated and scaled automatically."""
