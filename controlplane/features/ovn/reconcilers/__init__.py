"""The reconcilers of overlay networks."""
