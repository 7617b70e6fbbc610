"""Unit tests of ``agent/telemetry``."""
