"""Changes the records of moves to clouds."""
