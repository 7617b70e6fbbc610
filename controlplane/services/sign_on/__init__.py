"""Serves identity providers, and logs their people and programs in."""
