"""Reads the health of this node's disks, memory and software RAID arrays, without root."""
