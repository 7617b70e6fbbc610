"""Unit tests of ``controlplane/fencing``."""
