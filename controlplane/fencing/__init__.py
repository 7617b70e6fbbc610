"""Decides when an unreachable node is fenced."""
