"""The sagas of standbys."""
