"""Tests the API and the command line against real replicas."""
