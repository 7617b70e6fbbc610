"""The commands of standbys."""
