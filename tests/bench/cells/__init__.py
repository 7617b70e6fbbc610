"""The bench of a federation, with the processes that it starts."""
