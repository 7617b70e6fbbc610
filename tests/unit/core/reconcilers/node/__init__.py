"""Unit tests of ``controlplane/reconcilers/node``."""
