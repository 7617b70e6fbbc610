"""Provides the S3 server."""

from tests.lab.radosgw import gateway

__all__ = ["gateway"]
