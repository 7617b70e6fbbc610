"""Unit tests of ``controlplane/reconcilers/cluster``."""
