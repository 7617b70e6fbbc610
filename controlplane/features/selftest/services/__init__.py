"""The services of the self-test."""
