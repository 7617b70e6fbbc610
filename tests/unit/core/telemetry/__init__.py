"""Unit tests of ``controlplane/telemetry``."""
