"""Unit tests of ``vault/importer/formats``."""
