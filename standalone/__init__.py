"""Runs a whole cluster on one machine: what `novacron up` starts."""
