"""The node's own facts, devices and networks."""
