"""Tests of the controller against a real Kubernetes API and a simulated cluster."""
