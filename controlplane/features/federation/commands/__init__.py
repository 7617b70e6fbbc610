"""Changes the records of a federation."""
