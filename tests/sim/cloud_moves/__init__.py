"""Tests moves to clouds, and imports from them, in simulated clusters."""
