"""Tests disks, their snapshots and their pools on real nodes."""
