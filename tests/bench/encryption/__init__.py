"""Benchmarks of disk encryption."""
