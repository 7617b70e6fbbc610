"""Commands for clones."""
