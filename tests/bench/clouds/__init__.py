"""The bench of VMs at cloud providers."""
