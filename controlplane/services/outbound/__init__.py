"""Serves webhooks and sinks."""
