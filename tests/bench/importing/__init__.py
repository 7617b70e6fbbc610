"""The benchmarks of imports from other platforms."""
