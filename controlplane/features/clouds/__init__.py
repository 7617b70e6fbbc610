"""Runs VMs at AWS and OpenStack, in the same list and under a spending limit."""
