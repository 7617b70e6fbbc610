"""Pure rules: which VMs and volumes hold more, or less, than they need."""
