"""Changes the records of clouds and of their VMs."""
