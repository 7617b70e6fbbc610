"""Unit tests of ``vault/importer``."""
