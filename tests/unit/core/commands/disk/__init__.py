"""Tests the commands for disks and snapshots."""
