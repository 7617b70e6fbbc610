"""Tests the adapter for S3 buckets against radosgw."""
