"""Keeps users' texts from becoming formulas in CSV files."""

from __future__ import annotations

# Spreadsheets take a cell that begins so for a formula.
_FORMULAS = ("=", "+", "-", "@", "\t", "\r", "\n")


def as_text(cell: str) -> str:
    return f"'{cell}" if cell.startswith(_FORMULAS) else cell
