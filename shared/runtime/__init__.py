"""Runs a process: clock, configuration, logging, tasks, retries."""
