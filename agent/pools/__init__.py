"""Applies the leader's storage pools to the node, and answers queries about them.

Must not depend on the kind of storage.
"""
