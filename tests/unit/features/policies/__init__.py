"""Tests of admission rules and the compliance report."""
