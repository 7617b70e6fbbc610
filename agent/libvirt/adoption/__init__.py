"""Adopts domains that other tools created, and releases them."""
