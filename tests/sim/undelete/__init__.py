"""Tests of deleted VMs and volumes in the simulated cluster."""
