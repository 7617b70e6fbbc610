"""Changes schedules, and acts on VMs for them."""
