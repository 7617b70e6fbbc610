"""Tenants' keys for disk encryption: stored here or wrapped by a key server, and destroyed."""
