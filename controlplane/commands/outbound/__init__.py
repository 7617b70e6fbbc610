"""Changes webhooks and sinks, and notes what they have got."""
