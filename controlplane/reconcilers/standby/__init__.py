"""Reconcilers for standbys."""
