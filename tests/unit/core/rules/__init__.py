"""Unit tests of ``controlplane/rules``."""
