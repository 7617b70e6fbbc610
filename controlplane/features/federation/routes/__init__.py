"""The API of the federation."""
