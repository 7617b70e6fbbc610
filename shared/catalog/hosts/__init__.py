"""Describes the features that maintain the machines of a cluster."""
