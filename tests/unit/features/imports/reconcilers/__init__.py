"""Tests the reconcilers of imports."""
