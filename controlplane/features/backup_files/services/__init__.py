"""The use cases of a backup's files."""
