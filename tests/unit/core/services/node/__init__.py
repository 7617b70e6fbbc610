"""Unit tests of ``controlplane/services/node``."""
