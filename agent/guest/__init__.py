"""Serves running guests: their qemu-guest-agents, and their consoles for users."""
