"""Benchmarks of rolling updates."""
