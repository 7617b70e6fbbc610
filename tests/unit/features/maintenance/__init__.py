"""Tests of rolling updates."""
