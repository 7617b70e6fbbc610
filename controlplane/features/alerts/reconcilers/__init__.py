"""The reconcilers of alerts."""
