"""A real Kubernetes API, and the controller between it and a NovaCron cluster."""
