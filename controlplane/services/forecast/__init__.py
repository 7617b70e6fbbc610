"""Serves forecasts of the cluster's room."""
