"""Benchmarks of off-site copies."""
