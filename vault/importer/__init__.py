"""Runs at an import source: the vault sends these modules over ssh with each request.

Nothing is installed there, so the package imports only the standard library, and runs on Python 3.6
(RHEL 8 has no newer one): ``typing.List``, and no ``from __future__ import annotations``.
"""
