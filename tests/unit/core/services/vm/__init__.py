"""Unit tests of ``controlplane/services/vm``."""
