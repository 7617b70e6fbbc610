"""Changes the records of maintenance runs."""
