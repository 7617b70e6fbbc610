"""Implements webhooks and sinks; see README.md."""
