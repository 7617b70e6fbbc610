"""What the record of an operation stores for each kind of saga."""
