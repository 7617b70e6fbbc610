"""Rolling updates and shutdowns of simulated clusters."""
