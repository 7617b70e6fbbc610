"""The routes of webhooks and sinks."""
