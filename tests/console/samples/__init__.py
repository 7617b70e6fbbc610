"""Sample data for the pages of the console."""
