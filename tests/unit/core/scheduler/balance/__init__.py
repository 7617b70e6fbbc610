"""Unit tests of ``controlplane/scheduler/balance``."""
