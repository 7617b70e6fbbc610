"""Builds and parses libvirt's XML. Pure."""
