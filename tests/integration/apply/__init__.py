"""Tests of `novacron apply` against real replicas."""
