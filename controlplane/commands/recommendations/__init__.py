"""Applies and dismisses recommendations."""
