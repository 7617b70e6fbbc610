"""Sends history to webhooks and sinks, on the leader."""
