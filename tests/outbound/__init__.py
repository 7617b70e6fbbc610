"""Tests of webhooks and sinks with real receivers."""
