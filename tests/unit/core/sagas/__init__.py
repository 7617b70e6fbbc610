"""Unit tests of ``controlplane/sagas``."""
