"""Implements the commands for the whole cluster: `cluster`, `init`, `up`, `doctor`, `top`."""
