"""Live migration of domains."""
