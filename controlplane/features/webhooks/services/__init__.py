"""The services of webhooks and sinks."""
