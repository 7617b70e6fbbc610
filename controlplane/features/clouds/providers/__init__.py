"""Calls the real cloud providers, each account from a child process."""
