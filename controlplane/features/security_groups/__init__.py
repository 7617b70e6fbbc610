"""Security groups: firewall rules for the NICs of VMs."""
