"""Plans and applies the interfaces that ``agent_interfaces`` declares for a node.

It runs on the node with Debian's Python, so it uses only the standard library.
"""
