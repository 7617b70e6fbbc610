"""Rolling updates with a real replica."""
