"""Cloud providers for tests, behind a proxy that injects faults."""
