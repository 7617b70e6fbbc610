"""Copies files of disks from another node, or within this one.

Must not decide which files travel, nor what becomes of the copies.
"""
