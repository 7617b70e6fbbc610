"""Implements `novacron import`, which moves VMs in from Proxmox VE, libvirt and files."""
