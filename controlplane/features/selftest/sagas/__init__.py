"""The sagas of the self-test."""
