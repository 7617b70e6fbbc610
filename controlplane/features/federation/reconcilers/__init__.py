"""The loops of the federation."""
