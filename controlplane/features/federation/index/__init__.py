"""Keeps the rows of all cells' VMs, nodes and alerts in a SQLite file of each hub replica."""
