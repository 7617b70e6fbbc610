"""Values within records."""
