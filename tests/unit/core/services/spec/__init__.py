"""Unit tests of ``controlplane/services/spec``."""
