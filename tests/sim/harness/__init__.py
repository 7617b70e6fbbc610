"""Tests the simulation itself: its models, its invariants and its runner."""
