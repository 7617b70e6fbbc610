"""Unit tests of ``controlplane/scheduler``."""
