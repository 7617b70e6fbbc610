"""Runs moves to clouds, and their returns."""
