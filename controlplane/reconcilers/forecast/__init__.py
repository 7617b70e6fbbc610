"""Keeps the dates by which hardware has to be ordered, for their alert."""
