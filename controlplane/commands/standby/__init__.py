"""Commands for standbys."""
