"""Implements the ledger; see README.md."""
