"""Interfaces that the core uses, and that features or adapters implement."""
