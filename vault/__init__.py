"""Stores VM backups in borg repositories; a cluster's nodes and replicas connect to it."""
