"""Unit tests of ``controlplane/console``."""
