"""Carries bytes between two machines of a cluster over mTLS: the link, and the pump at each end.

Standard library only, since relay processes load it.
"""
