"""Speaks to identity providers: those of OpenID Connect, and directories."""
