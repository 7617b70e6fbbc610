"""Verifies the markers of shared pools, and answers the leader's queries about pools.

Must not depend on the kind of storage.
"""
