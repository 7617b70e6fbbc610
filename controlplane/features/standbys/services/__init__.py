"""The services of standbys."""
