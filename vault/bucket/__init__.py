"""Copies a target to an S3 bucket, and recovers it from there.

Engines run this under Debian's Python, so it uses only the standard library, and no borg.
"""
