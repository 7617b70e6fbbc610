"""The benchmarks of the HTTP API."""
