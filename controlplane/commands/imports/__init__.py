"""Changes the records of import sources and imports."""
