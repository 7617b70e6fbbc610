"""Unit tests of ``controlplane/api``."""
