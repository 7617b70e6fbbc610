"""Builds guests for the lab, and runs commands and workloads in them."""
