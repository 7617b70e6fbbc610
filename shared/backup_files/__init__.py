"""Defines how a helper guest passes on the files of a backup, and how users name them."""
