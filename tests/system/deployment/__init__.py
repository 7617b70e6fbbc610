"""Tests installations and upgrades on real nodes."""
