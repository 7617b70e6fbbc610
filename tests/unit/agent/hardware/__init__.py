"""Tests how the agent reads hardware health."""
