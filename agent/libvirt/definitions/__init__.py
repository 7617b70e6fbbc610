"""Lays out the definitions of domains on this node, and reads them back."""
