"""Unit tests of ``controlplane/reconcilers/placement``."""
