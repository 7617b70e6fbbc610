"""The reconcilers of imports."""
