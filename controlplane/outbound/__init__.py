"""The ports by which events leave a replica, and their adapters."""
