"""Tests the rules of moves to clouds."""
