"""Tests of the controller for Kubernetes that need no server."""
