"""The reconcilers of webhooks and sinks."""
