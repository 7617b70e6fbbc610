"""Tests of the controller for Kubernetes with real nodes, guests and OVN."""
