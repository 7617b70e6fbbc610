"""Implements the commands for webhooks and sinks."""
