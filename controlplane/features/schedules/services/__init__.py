"""Serves schedules and their plans."""
