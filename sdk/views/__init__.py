"""Defines the API's responses, generated from its types; a program loads only those it needs."""
