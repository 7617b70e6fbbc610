"""Watches the old guests of imports."""
