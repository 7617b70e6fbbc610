"""Tests of VMs at cloud providers."""
