"""Unit tests of ``controlplane/reconcilers/resources``."""
