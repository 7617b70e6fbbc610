"""Joins this node to a cluster, and renews its certificates.

Keys never leave the node; only their certificate requests do.
"""
