"""Forecasts when memory, vCPUs and pools will be full. Pure: no I/O, no clock, no logging."""
