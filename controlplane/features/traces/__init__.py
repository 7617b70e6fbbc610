"""Exports traces to an OpenTelemetry collector."""
