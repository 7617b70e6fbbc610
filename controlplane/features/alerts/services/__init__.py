"""The services of alerts."""
