"""Unit tests of ``controlplane/services/cluster``."""
