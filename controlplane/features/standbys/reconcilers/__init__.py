"""The reconcilers of standbys."""
