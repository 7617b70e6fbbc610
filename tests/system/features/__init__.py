"""Tests the features on real nodes."""
