"""Unit tests of ``controlplane/sessions``."""
