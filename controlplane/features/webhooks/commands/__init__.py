"""The commands of webhooks and sinks."""
