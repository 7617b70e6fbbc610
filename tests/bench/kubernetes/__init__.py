"""Benchmarks of the controller for Kubernetes."""
